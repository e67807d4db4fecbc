"""Load shedding bounds the lookups that queue for a slow disk."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from reader.queries.lookups import Lookups, OverloadedError


async def test_a_lookup_without_a_client_counts_until_it_has_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("reader.queries.lookups.LOOKUPS_MAX", 2)
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as stuck:
        lookups = Lookups(stuck)
        requests = [asyncio.create_task(lookups.run(is_over.wait)) for _ in range(2)]
        try:
            await asyncio.sleep(0)
            requests[0].cancel()
            with pytest.raises(OverloadedError, match="2 lookups are queued"):
                await lookups.run(lambda: 7)
        finally:
            is_over.set()
        assert await requests[1]
        assert await lookups.run(lambda: 7) == 7
    assert requests[0].cancelled()


async def test_a_lookup_that_waited_for_too_long_is_shed_without_running(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("reader.queries.lookups.LOOKUP_WAIT_S", 0.0)
    is_over, made = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as busy:
        busy.submit(is_over.wait)
        late = asyncio.create_task(Lookups(busy).run(made.set))
        await asyncio.sleep(0)
        is_over.set()
        with pytest.raises(OverloadedError):
            await late
    assert not made.is_set()


async def test_the_lookups_of_one_owner_leave_capacity_for_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A lookup whose client has gone still counts, because the thread still runs it."""
    monkeypatch.setattr("reader.queries.lookups.OWNER_LOOKUPS_MAX", 2)
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as busy:
        busy.submit(is_over.wait)
        lookups = Lookups(busy)
        requests = [asyncio.create_task(lookups.run(lambda: 7, "ann")) for _ in range(2)]
        await asyncio.sleep(0)
        requests[0].cancel()
        with pytest.raises(OverloadedError):
            await lookups.run(lambda: 7, "ann")
        others = [asyncio.create_task(lookups.run(lambda: 7, "bob")) for _ in range(2)]
        await asyncio.sleep(0)
        is_over.set()
        assert await asyncio.gather(requests[1], *others) == [7, 7, 7]
        assert await lookups.run(lambda: 7, "ann") == 7
