"""One partition's lifecycle in a writer: stand by, lead while elected, stand by again.

The state machine is rebuilt from durable data when an epoch ends. An error of NATS ends none: a
leader repeats a failed append, and a standby keeps its machine.
"""

import asyncio
import logging
import traceback
from pathlib import Path
from typing import Final

from contracts.partitions import partition_title
from infra.broker.port import BrokerError, FatalBrokerError
from infra.storage.checked_file import CorruptFileError
from infra.storage.integrity import Fault, count_fault
from writer.service.leader import Leader
from writer.service.shared import PartitionContext
from writer.service.snapshots import DurableState
from writer.service.standby import Standby

_log = logging.getLogger(__name__)

_RETRY_S: Final = 0.1
_REPEAT_LOG_S: Final = 10.0
"""The least time between two log lines about the same failure."""


class PartitionWriter:
    """Writes one partition's journal whenever this process leads the partition."""

    def __init__(self, context: PartitionContext) -> None:
        """Start as a standby; `context.leadership` says when to lead."""
        self.partition = context.partition
        self.snapshots = context.snapshots
        self._context = context
        self._leadership = context.leadership
        self._standby = Standby(context)
        self._leader: Leader | None = None
        """Set from the beginning of an epoch to its end."""
        self._logged_failure = ""
        self._logged_at_s = 0.0
        self.is_leading = asyncio.Event()
        self.is_stopping = False
        """Whether the process is about to exit, so that a leader should not stand by again."""
        self._final: DurableState | None = None
        """The state of a leader that has stepped down to exit, kept for its last snapshot."""

    @property
    def leader(self) -> Leader | None:
        """The leader of the partition, None while this process does not lead."""
        return self._leader if self.is_leading.is_set() else None

    @property
    def is_test_wallet(self) -> bool:
        """Whether the journal has the mark of a test wallet. False until it has been read."""
        state = self._leader or self._standby.replayed
        return state is not None and state.machine.is_test_wallet

    @property
    def is_running(self) -> bool:
        """Whether this process leads the partition, or stands by at the journal's end.

        Only then does this object serve as a `LocalSnapshot`, with the next three members.
        """
        is_standing_by = self._standby.has_caught_up and self._standby.replayed is not None
        return is_standing_by or self.leader is not None

    @property
    def folder(self) -> Path:
        """The folder that holds the partition's snapshot."""
        return self.snapshots.folder

    @property
    def stream_sequence(self) -> int:
        """The stream sequence of the last frame in the snapshot on disk, or 0."""
        return self.snapshots.stream_sequence

    async def renew(self) -> None:
        """Start a new snapshot: now if the state is durable, and otherwise after the next frame."""
        leader = self.leader
        if leader is None:
            self.snapshots.renew(self._standby.replayed)
        elif leader.is_state_durable:
            self.snapshots.renew(DurableState(leader.machine, leader.journal_sequence))
        else:
            self.snapshots.renew(None)

    async def run(self) -> None:
        """Alternate between standing by and leading, until cancelled.

        Raise FatalError or FatalBrokerError if the journal can't be trusted.
        """
        try:
            while self._final is None:
                await self._lead_or_recover()
            await asyncio.Event().wait()
        finally:
            self.snapshots.stop()

    async def take_last_snapshot(self) -> None:
        """Store the state of a standby, or of a leader that stepped down while `is_stopping`."""
        await self.snapshots.take_last(lambda: self._final or self._standby.replayed)

    async def _lead_or_recover(self) -> None:
        """Lead for one epoch. After a recoverable error, resign and back off briefly."""
        try:
            await self._lead_once()
        except FatalBrokerError:
            raise
        except (BrokerError, CorruptFileError) as error:
            # The error is logged as text, because a retained log record would keep it alive.
            self._log_failure(repr(error))
            # The frames of the traceback refer back to the error. That reference cycle would keep
            # the leader's buffers alive for good.
            traceback.clear_frames(error.__traceback__)
            if isinstance(error, CorruptFileError):
                count_fault(Fault.CORRUPT_STORE)
                self._standby.discard()
            self._leadership.resign()
        else:
            return
        finally:
            await self._stop_leading()
            self._leadership.release()
        await asyncio.sleep(_RETRY_S)  # noqa: TID251  # backoff for a struggling broker

    def _log_failure(self, failure: str) -> None:
        """Log why the writer starts over. While NATS is unreachable, every attempt fails alike."""
        now_s = asyncio.get_running_loop().time()
        is_repeat = failure == self._logged_failure and now_s < self._logged_at_s + _REPEAT_LOG_S
        if is_repeat:
            return
        self._logged_failure = failure
        self._logged_at_s = now_s
        _log.warning("%s: standing by again after %s", partition_title(self.partition), failure)

    async def _lead_once(self) -> None:
        """Stand by, then lead until leadership is withdrawn."""
        machine, journal_sequence = await self._standby.until_leadership()
        if not self._leadership.use():
            return  # leadership was withdrawn while the journal's tail was replayed
        leader = Leader(self._context, machine, journal_sequence)
        self._leader = leader
        if not await leader.begin(self._standby.received_ns):
            return
        self._logged_failure = ""  # every loss of the lead is logged
        self.is_leading.set()
        self._leadership.settled.set()
        await leader.run()
        if self.is_stopping:
            self._final = DurableState(machine, leader.journal_sequence)

    async def _stop_leading(self) -> None:
        self.is_leading.clear()
        leader = self._leader
        self._leader = None
        if leader is not None:
            self._standby.note_received(leader.journal_sequence)
            await leader.end()
