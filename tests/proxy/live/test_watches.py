"""Readers push changes to the listeners of a proxy."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import count, islice
from pathlib import Path

import pytest

from contracts.cursors import EventCursor
from contracts.limits import CHANGES_QUERY_ACCOUNTS_MAX, LISTEN_INTERVAL_MS, LISTEN_TIMEOUT_MS
from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.frames import ANNOUNCEMENT, CHANGE_FRAME
from contracts.messages.queries import Query, Response
from contracts.subjects import change_subject, listen_subject, watched_subject
from infra.fail_stop import EXIT
from proxy.access.callers import Callers
from proxy.access.identity import UNRESTRICTED, Identity, Scope, identify
from proxy.access.quota import CallerLimits
from proxy.gateway.gateway import Gateway
from proxy.live.feed import Feed
from proxy.live.messages import AccountMessage
from proxy.live.send_queue import Update
from proxy.live.watches import Watches
from proxy.problems import QUERY_TIMEOUT, Problem
from rig.in_memory import Services, running, submit
from tests.support.failing_statements import each_statement_failing

pytestmark = pytest.mark.virtual_time

DEADLINE_S = 30.0


class Watcher:
    """A listener that records its updates."""

    def __init__(self, identity: Identity = UNRESTRICTED, callers: Callers | None = None) -> None:
        self.identity = identity
        self.quota = (callers or Callers()).quota_of(identity.name)
        self.heard: list[AccountMessage] = []
        self._came = asyncio.Event()

    def deliver(self, update: Update) -> None:
        self.heard.append(update.message)
        self._came.set()

    async def until(self, is_enough: Callable[[list[AccountMessage]], bool]) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while not is_enough(self.heard):
                self._came.clear()
                await self._came.wait()


@asynccontextmanager
async def watches(world: Services, gateway: Gateway) -> AsyncIterator[Watches]:
    made = Watches(world.proxy_connection, gateway.proxy_id, world.slots, gateway.query_partition)
    async with running(made.run()):
        yield made


@pytest.fixture
async def world(tmp_path: Path) -> Services:
    return Services(tmp_path, 2)


def accounts_in(world: Services, partition: int, number: int) -> list[str]:
    """Return account ids of a partition."""
    names = (f"a{each}" for each in count())
    return list(islice((n for n in names if world.slots.partition_of(n) == partition), number))


async def test_changes_are_pushed_only_for_accounts_that_are_watched(world: Services) -> None:
    """The proxy stops listening when the last client has left."""
    heard: list[bytes] = []
    async with world.gateway() as gateway, world.reader(), world.writer():
        pairs = [accounts_in(world, partition, 2) for partition in (0, 1)]
        await submit(gateway, *(OpenAccount(each, "USD", 100) for pair in pairs for each in pair))
        for partition in (0, 1):
            for subject in (
                change_subject(partition),
                watched_subject(partition, gateway.proxy_id),
            ):
                await world.server.connect().subscribe(subject, heard.append)
        async with watches(world, gateway) as made:
            watcher = Watcher()
            watched = pairs[0][1]
            made.watch(watcher, watched, None)
            await watcher.until(bool)
            await submit(gateway, *(pay_within(pair, "t1") for pair in pairs))
            await watcher.until(lambda delivered: delivered[-1]["type"] == "change")
            made.unwatch(watcher, watched)
            await asyncio.sleep(2 * LISTEN_TIMEOUT_MS / 1_000)
            await submit(gateway, *(pay_within(pair, "t2") for pair in pairs))
    frames = [CHANGE_FRAME.decode(data) for data in heard]
    assert {frame.partition for frame in frames} == {0}
    pushed = [(each.account_id, each.transaction_id) for frame in frames for each in frame.changes]
    assert pushed == [(watched, "t1")]


async def test_a_further_account_does_not_wait_for_a_heartbeat(world: Services) -> None:
    ids = accounts_in(world, 0, 3)
    async with world.gateway() as gateway, world.reader(), world.writer():
        await submit(gateway, *map(opening, ids))
        async with watches(world, gateway) as made, asyncio.timeout(LISTEN_INTERVAL_MS / 2_000):
            for account_id in ids:
                watcher = Watcher()
                made.watch(watcher, account_id, None)
                await watcher.until(bool)


async def test_a_proxy_that_listens_again_reuses_no_version(world: Services) -> None:
    """Otherwise frames for its former accounts would seem to cover the new ones."""
    heard: list[bytes] = []
    await world.server.connect().subscribe(listen_subject(0), heard.append)
    async with world.gateway() as gateway, watches(world, gateway) as made:
        for account_id in accounts_in(world, 0, 2):
            watcher = Watcher()
            made.watch(watcher, account_id, None)
            await asyncio.sleep(LISTEN_INTERVAL_MS / 2_000)
            made.unwatch(watcher, account_id)
            await asyncio.sleep(LISTEN_INTERVAL_MS / 1_000)
    first, second = map(ANNOUNCEMENT.decode, heard)
    assert first.version < second.version


async def test_one_caller_watches_at_most_its_share(world: Services) -> None:
    callers = Callers(CallerLimits(watches=2))
    async with world.gateway() as gateway, watches(world, gateway) as made:
        ann, bob = [Watcher(identify(name, list(Scope)), callers) for name in ("ann", "bob")]
        for watcher in (ann, bob):
            made.watch(watcher, "a", None)
            made.watch(watcher, "b", None)
            with pytest.raises(Problem):
                made.watch(watcher, "c", None)
            made.unwatch(watcher, "b")
            made.watch(watcher, "c", None)


async def test_a_backfill_may_span_several_queries(world: Services) -> None:
    """This also holds when all of them have missed something."""
    number = 2 * CHANGES_QUERY_ACCOUNTS_MAX + 44
    ids = [f"a{each}" for each in range(number)]
    async with world.gateway() as gateway, world.reader(), world.writer():
        await submit(gateway, OpenAccount("bank", "USD", number + 2), *map(opening, ids))
        async with watches(world, gateway) as made:
            watcher = Watcher()
            for account_id in ids:
                made.watch(watcher, account_id, None)
            await watcher.until(lambda delivered: len(delivered) == number)
            assert {each.get("account_id") for each in watcher.heard} == set(ids)
            watcher.heard.clear()
            world.proxy_connection.cut()
            other = world.server.connect()
            paying = Gateway(other, "other", world.slots, wall_ms=world.now_ms)
            async with running(paying.run()):
                await asyncio.sleep(0)
                await submit(paying, *(pay(account_id) for account_id in ids))
                world.proxy_connection.reconnect()
                await submit(paying, *(pay(account_id, "again") for account_id in ids[:2]))
            await watcher.until(
                lambda delivered: sum(each["type"] == "change" for each in delivered) == number + 2
            )
    delivered = [
        (each["account_id"], each["transaction_id"])
        for each in watcher.heard
        if each["type"] == "change"
    ]
    assert sorted(delivered) == sorted(
        [*((each, f"once-{each}") for each in ids), *((each, f"again-{each}") for each in ids[:2])]
    )


async def test_a_bug_in_delivering_a_change_ends_the_process(world: Services) -> None:
    """Otherwise the other listeners would miss the change unnoticed."""

    class Broken(Watcher):
        def deliver(self, update: Update) -> None:
            super().deliver(update)
            assert update.message["type"] != "change", "a bug"

    exits = asyncio.Queue[Exception]()
    EXIT.set(exits.put_nowait)
    payer, payee = accounts_in(world, 0, 2)
    async with world.gateway() as gateway, world.reader(), world.writer():
        await submit(gateway, OpenAccount(payer, "USD", 9), opening(payee))
        async with watches(world, gateway) as made:
            broken = Broken()
            made.watch(broken, payee, None)
            await broken.until(bool)
            await submit(gateway, Transfer(payer, payee, 1, "USD", "t"))
            async with asyncio.timeout(DEADLINE_S):
                assert "a bug" in str(await exits.get())


async def test_a_future_sequence_is_rejected_and_affects_no_other(world: Services) -> None:
    honest, *far = accounts_in(world, 0, 21)
    async with world.gateway() as gateway, world.reader(), world.writer():
        await submit(gateway, *map(opening, (honest, *far)))
        async with watches(world, gateway) as made:
            watcher = Watcher()
            for account_id in far:
                made.watch(watcher, account_id, EventCursor(2**53, 2**53))
            made.watch(watcher, honest, None)
            await watcher.until(lambda delivered: len(delivered) == 21)
    heard = {each.get("account_id"): each.get("code", each["type"]) for each in watcher.heard}
    assert heard == {honest: "state", **dict.fromkeys(far, "sequence_not_reached")}


async def test_a_partition_without_a_reader_blocks_no_other(world: Services) -> None:
    async with world.gateway() as gateway, world.reader(), world.writer():
        near, far = (accounts_in(world, partition, 1)[0] for partition in (0, 1))
        await submit(gateway, opening(near), opening(far))

        async def query_partition(partition: int, query: Query) -> Response:
            if partition == 1:
                await asyncio.sleep(DEADLINE_S)
                raise Problem(QUERY_TIMEOUT)
            return await gateway.query_partition(partition, query)

        made = Watches(world.proxy_connection, gateway.proxy_id, world.slots, query_partition)
        async with running(made.run()):
            watcher = Watcher()
            made.watch(watcher, far, None)
            made.watch(watcher, near, None)
            await watcher.until(bool)
    (state,) = watcher.heard
    assert (state["type"], state.get("account_id")) == ("state", near)


async def test_a_busy_reader_is_not_queried_again_immediately(world: Services) -> None:
    """Otherwise backfill queries would keep it overloaded."""
    seconds, queries = 10, 0
    async with world.gateway() as gateway, world.reader(), world.writer():
        await submit(gateway, opening("ann"))

        async def reject(_partition: int, _query: Query) -> Response:
            nonlocal queries
            queries += 1
            raise Problem(QUERY_TIMEOUT)

        made = Watches(world.proxy_connection, gateway.proxy_id, world.slots, reject)
        async with running(made.run()):
            made.watch(Watcher(), "ann", None)
            await asyncio.sleep(seconds)
    assert 1 < queries <= seconds


def opening(account_id: str) -> OpenAccount:
    return OpenAccount(account_id, "USD", 0)


def pay(account_id: str, prefix: str = "once") -> Transfer:
    return Transfer("bank", account_id, 1, "USD", f"{prefix}-{account_id}")


def pay_within(pair: list[str], name: str) -> Transfer:
    return Transfer(pair[0], pair[1], 1, "USD", name)


@pytest.mark.parametrize("function", [Watches.watch, Feed.subscribe])
async def test_a_subscription_that_fails_with_an_exception_does_not_hinder_the_next(
    world: Services, function: Callable[..., None]
) -> None:
    async with world.gateway() as gateway, world.reader(), world.writer():
        await submit(gateway, OpenAccount("a", "USD", 100))
        for _ in each_statement_failing(function):
            async with watches(world, gateway) as live:
                with suppress(MemoryError):
                    live.watch(Watcher(), "a", None)
                watcher = Watcher()
                live.watch(watcher, "a", None)
                await watcher.until(bool)
