"""Pushes account changes to the proxies while at least one is subscribed to the partition."""

import asyncio
import logging

from contracts.limits import CHANGE_FRAME_CHANGES_MAX, LISTEN_TIMEOUT_MS
from contracts.messages.changes import Change, ChangeFrame
from contracts.messages.frames import CHANGE_FRAME
from contracts.subjects import change_subject, listen_subject
from infra.broker.port import Broker, DisconnectedError, SubjectSubscription
from infra.runtime.coalescer import Coalescer
from reader.core.projection import Projection

_log = logging.getLogger(__name__)


async def send_changes(broker: Broker, partition: int, frames: list[ChangeFrame]) -> None:
    """Publish a partition's change frames. A proxy detects a lost frame and queries the gap."""
    for frame in frames:
        try:
            await broker.publish(change_subject(partition), CHANGE_FRAME.encode(frame))
        except DisconnectedError:
            _log.warning(
                "partition %s: %s changes not sent: no connection. Proxies will query them",
                partition,
                len(frame.changes),
            )


class Changes:
    """Publishes one partition's changes, and tracks whether any proxy is listening."""

    def __init__(
        self, partition: int, projection: Projection, unsent: Coalescer[int, ChangeFrame]
    ) -> None:
        self._partition = partition
        self._projection = projection
        self._unsent = unsent
        self._listened_until_s = 0.0
        """When the proxies' latest announcement expires, by the event loop's clock."""
        self._pushed = 0
        """The sequence up to which changes were pushed."""

    async def serve(self, broker: Broker) -> SubjectSubscription:
        """Subscribe to the proxies' announcements that they are listening."""
        return await broker.subscribe(listen_subject(self._partition), self._on_listen)

    def wanted(self) -> list[Change] | None:
        """Return a list to collect the next frame's changes in; None if no proxy is listening."""
        has_listener = asyncio.get_running_loop().time() < self._listened_until_s
        return [] if has_listener else None

    def push(self, changes: list[Change]) -> None:
        """Push all changes since the last push, in as many frames as they need."""
        while len(changes) > CHANGE_FRAME_CHANGES_MAX:
            cut = CHANGE_FRAME_CHANGES_MAX
            while changes[cut - 1].sequence == changes[cut].sequence:
                cut -= 1  # the changes of an event stay together
            self._push(changes[:cut], changes[cut - 1].sequence)
            changes = changes[cut:]
        self._push(changes, self._projection.cursor.tip.sequence)

    def _push(self, changes: list[Change], tip: int) -> None:
        after = self._pushed
        self._pushed = tip
        self._unsent.add(self._partition, [ChangeFrame(self._partition, after, tip, changes)])

    def _on_listen(self, _: bytes) -> None:
        """Record that a proxy is listening, and push an empty frame, by which it detects gaps."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._listened_until_s:
            # No changes were collected while nobody listened, so no frame may claim to cover them.
            self._pushed = self._projection.cursor.tip.sequence
        self._listened_until_s = now_s + LISTEN_TIMEOUT_MS / 1_000
        self.push([])
