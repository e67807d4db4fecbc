"""One caller gets as much of a table as its limit says, and leaves room for the others."""

from itertools import count, cycle

import pytest

from writer.core.occupancy import Occupancy


def fill(occupancy: Occupancy, callers: list[str]) -> None:
    """Let callers take turns at adding entries, until one of them has no room."""
    for number, caller in zip(count(), cycle(callers)):
        if not occupancy.try_add((caller, number), caller):
            return


def test_a_single_caller_gets_its_whole_limit_and_gets_it_back() -> None:
    occupancy = Occupancy(100)
    fill(occupancy, ["ann"])
    assert (occupancy.weight, occupancy.heaviest_caller) == (100, "ann")
    assert occupancy.try_add(("ann", 0), "ann"), "it has this entry already"
    occupancy.remove(("ann", 0))
    assert [occupancy.has_room("ann", weight) for weight in (1, 2)] == [True, False]


@pytest.mark.parametrize("busy", [1, 2, 20])
def test_busy_callers_leave_room_for_another(busy: int) -> None:
    occupancy = Occupancy(1_000)
    fill(occupancy, [f"caller-{number}" for number in range(busy)])
    assert occupancy.has_room("newcomer", 1_500 // (2 * busy + 1) // 2)
    assert not occupancy.is_full


def test_any_number_of_callers_stays_within_the_capacity() -> None:
    occupancy = Occupancy(100)
    fill(occupancy, [f"caller-{number}" for number in range(200)])
    assert (occupancy.weight, occupancy.is_full) == (149, True)
