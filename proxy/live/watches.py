"""Tell listeners every change of the accounts that they watch.

For each partition with a watched account, this proxy subscribes to the changes that readers push.
Every 2 s it tells the readers that it still listens. It asks a reader for changes that got lost.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable
from functools import partial
from operator import attrgetter
from typing import Final, Protocol

from contracts.cursors import EventCursor
from contracts.limits import CHANGES_QUERY_ACCOUNTS_MAX, LISTEN_EVERY_MS, REPLAY_CHANGES_MAX
from contracts.messages.frames import CHANGE_FRAME, FrameDecodeError
from contracts.messages.queries import ChangesQuery, ChangesResponse, NotFound, Query, Response
from contracts.slot_map import SlotMap
from contracts.subjects import change_subject, listen_subject
from infra.broker.port import Broker, DisconnectedError
from proxy.access.identity import Identity
from proxy.access.quota import Quota
from proxy.live.feed import Delivery, Feed, OpenGap
from proxy.live.outbox import News
from proxy.problems import TOO_MANY_SUBSCRIPTIONS, Problem

_log = logging.getLogger(__name__)

WATCHES_MAX: Final = 100_000
"""Watched accounts of one process, where an account counts once for each of its listeners."""

_COLLECTED_S: Final = 0.02
"""Gaps are collected for this long, because thousands of clients may connect at once."""

_RETRY_S: Final = 1.0
"""Pause before a query without an answer is sent again. A busy reader rejects at once."""


class Listener(Hashable, Protocol):
    """A connection that watches accounts."""

    identity: Identity
    quota: Quota

    def tell(self, news: News) -> None:
        """Send news without waiting. After an error the account is no longer watched."""
        ...


class Watches:
    """The watched accounts of one proxy process."""

    def __init__(
        self, broker: Broker, slots: SlotMap, ask: Callable[[int, Query], Awaitable[Response]]
    ) -> None:
        """`ask` asks a reader of a partition, or raises Problem."""
        self._broker = broker
        self._slots = slots
        self._ask_reader = ask
        self._count = 0
        self._feeds: dict[int, Feed[Listener]] = {}
        """The feeds of partitions with watched accounts, by partition."""
        self._new_feeds: asyncio.Queue[Feed[Listener]] = asyncio.Queue()
        self._has_gaps = asyncio.Event()

    def watch(self, listener: Listener, account_id: str, cursor: EventCursor | None) -> None:
        """Tell a listener the state of an account, then every change. Raise Problem.

        With a cursor, the listener first gets all changes after it.
        """
        if self._count >= WATCHES_MAX or not listener.quota.watches.try_acquire():
            raise Problem(TOO_MANY_SUBSCRIPTIONS)
        self._count += 1
        partition = self._slots.partition_of(account_id)
        feed = self._feeds.get(partition)
        if feed is None:
            feed = self._feeds[partition] = Feed(partition, attrgetter("identity.owner"))
            self._new_feeds.put_nowait(feed)
        feed.subscribe(listener, account_id, *(cursor or (None, None)))
        self._has_gaps.set()

    def unwatch(self, listener: Listener, account_id: str) -> None:
        """End the watching of an account."""
        self._forget(listener)
        feed = self._feeds.get(self._slots.partition_of(account_id))
        if feed is not None:
            feed.unsubscribe(listener, account_id)

    async def run(self) -> None:
        """Receive changes, and ask for lost ones, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._ask_for_gaps(tasks))
            while True:
                tasks.create_task(self._listen(await self._new_feeds.get()))

    async def _listen(self, feed: Feed[Listener]) -> None:
        """Receive the changes of a partition while any of its accounts is watched."""
        partition = feed.partition
        await self._broker.connected()
        receive = partial(self._receive, feed)
        subscription = await self._broker.subscribe(change_subject(partition), receive)
        while not feed.is_idle:
            try:
                await self._broker.publish(listen_subject(partition), b"")
            except DisconnectedError:
                _log.debug("Readers will hear later that partition %s is watched.", partition)
            await asyncio.sleep(LISTEN_EVERY_MS / 1_000)  # a heartbeat
        del self._feeds[partition]
        await subscription.end()

    def _receive(self, feed: Feed[Listener], data: bytes) -> None:
        try:
            frame = CHANGE_FRAME.decode(data)
        except FrameDecodeError as error:
            _log.error(
                "Changes of partition %s can't be read: %s. Run all services of one version.",
                feed.partition,
                error,
            )
            return
        self._deliver(feed, feed.apply(frame))

    async def _ask_for_gaps(self, tasks: asyncio.TaskGroup) -> None:
        while True:
            await self._has_gaps.wait()
            self._has_gaps.clear()
            for feed in self._feeds.values():
                for gaps in feed.next_gaps(CHANGES_QUERY_ACCOUNTS_MAX):
                    tasks.create_task(self._ask(feed, gaps))
            await asyncio.sleep(_COLLECTED_S)

    async def _ask(self, feed: Feed[Listener], gaps: list[OpenGap[Listener]]) -> None:
        """Ask a reader for the changes that listeners have missed, and deliver them."""
        query = ChangesQuery(
            gaps=[gap for gap, _ in gaps],
            limit=REPLAY_CHANGES_MAX,
            min_sequence=feed.seen or 0,
        )
        response = None
        try:
            found = await self._ask_reader(feed.partition, query)
            assert isinstance(found, ChangesResponse | NotFound)
            response = found
        except Problem as fault:
            _log.warning("Live changes are late, and are asked for again: %s", fault)
            await asyncio.sleep(_RETRY_S)  # a reader that has time again sends no message
        self._deliver(feed, feed.answered(gaps, response))

    def _deliver(self, feed: Feed[Listener], deliveries: Iterable[Delivery[Listener]]) -> None:
        for listeners, message in deliveries:
            news = News(message)
            for listener in listeners:
                if message["type"] == "error":
                    self._forget(listener)
                listener.tell(news)
        if feed.has_gaps:
            self._has_gaps.set()

    def _forget(self, listener: Listener) -> None:
        self._count -= 1
        listener.quota.watches.release()
