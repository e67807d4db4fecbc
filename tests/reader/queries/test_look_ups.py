"""Look-ups that wait for a slow disk are limited."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from reader.queries.lookups import Lookups, OverloadedError


async def test_a_look_up_without_a_client_counts_until_it_has_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("reader.queries.lookups.LOOKUPS_MAX", 2)
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as stuck:
        lookups = Lookups(stuck)
        asked = [asyncio.create_task(lookups.in_past(is_over.wait)) for _ in range(2)]
        try:
            await asyncio.sleep(0)
            asked[0].cancel()
            with pytest.raises(OverloadedError, match="2 look-ups wait"):
                await lookups.in_past(lambda: 7)
        finally:
            is_over.set()
        assert await asked[1]
        assert await lookups.in_past(lambda: 7) == 7
    assert asked[0].cancelled()


async def test_a_look_up_that_waited_for_too_long_is_refused_and_not_made(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("reader.queries.lookups.LOOKUP_WAIT_S", 0.0)
    is_over, made = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as busy:
        busy.submit(is_over.wait)
        late = asyncio.create_task(Lookups(busy).in_past(made.set))
        await asyncio.sleep(0)
        is_over.set()
        with pytest.raises(OverloadedError):
            await late
    assert not made.is_set()


async def test_the_look_ups_of_one_owner_leave_room_for_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A look-up whose client has left still counts, because the thread makes it."""
    monkeypatch.setattr("reader.queries.lookups.OWNER_LOOKUPS_MAX", 2)
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as busy:
        busy.submit(is_over.wait)
        lookups = Lookups(busy)
        asked = [asyncio.create_task(lookups.in_past(lambda: 7, "ann")) for _ in range(2)]
        await asyncio.sleep(0)
        asked[0].cancel()
        with pytest.raises(OverloadedError):
            await lookups.in_past(lambda: 7, "ann")
        others = [asyncio.create_task(lookups.in_past(lambda: 7, "bob")) for _ in range(2)]
        await asyncio.sleep(0)
        is_over.set()
        assert await asyncio.gather(asked[1], *others) == [7, 7, 7]
        assert await lookups.in_past(lambda: 7, "ann") == 7
