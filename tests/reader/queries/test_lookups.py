"""Lookups share a slow disk: callers take turns, and load shedding bounds the queue."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from contracts.limits import PAGE_ENTRIES_MAX
from contracts.messages.queries import ClockResponse, Overloaded, Response
from reader.queries.lookups import LOOKUP_WAIT_S, Lookup, Lookups
from tests.proxy.world import running

FOUND: Final = ClockResponse(1, 1, 1)
SMALL: Final = Lookup(lambda: FOUND, 1)
LARGE: Final = Lookup(lambda: FOUND, PAGE_ENTRIES_MAX)

Outcome = tuple[str, Response | Exception]


async def outcomes_of(
    submitted: list[tuple[str, Lookup]], count_max: int = 100, wait_s: float = 600 * LOOKUP_WAIT_S
) -> list[Outcome]:
    """Queue all lookups before any runs. Return callers and outcomes in the order of completion."""
    done = asyncio.Queue[Outcome]()

    def note(caller: str, outcome: Response | Exception) -> None:
        done.put_nowait((caller, outcome))

    with ThreadPoolExecutor(1) as thread:
        lookups = Lookups(thread, count_max, wait_s)
        for caller, lookup in submitted:
            lookups.submit(caller, lookup, partial(note, caller))
        async with running(lookups.run()):
            return [await done.get() for _ in submitted]


async def test_a_caller_waits_for_one_turn_of_another_and_not_for_its_backlog() -> None:
    outcomes = await outcomes_of([("ann", LARGE)] * 20 + [("bob", SMALL)] * 5)
    assert [caller for caller, _ in outcomes] == ["ann"] + ["bob"] * 5 + ["ann"] * 19


async def test_a_full_queue_sheds_the_lookups_of_the_caller_that_has_the_most() -> None:
    outcomes = await outcomes_of([("ann", SMALL)] * 10 + [("bob", SMALL)] * 3, count_max=10)
    assert outcomes == [("ann", Overloaded())] * 3 + [("ann", FOUND)] * 7 + [("bob", FOUND)] * 3


async def test_a_lookup_that_waited_for_too_long_is_shed_without_running() -> None:
    runs: list[None] = []

    def lookup() -> Response:
        runs.append(None)
        return FOUND

    assert await outcomes_of([("ann", Lookup(lookup, 1))], wait_s=-1) == [("ann", Overloaded())]
    assert not runs


async def test_a_lookup_that_fails_does_not_affect_the_others_in_its_group() -> None:
    error = OSError("the disk is gone")

    def fail() -> Response:
        raise error

    outcomes = await outcomes_of([("ann", SMALL), ("ann", Lookup(fail, 1)), ("bob", SMALL)])
    assert outcomes == [("ann", FOUND), ("ann", error), ("bob", FOUND)]
