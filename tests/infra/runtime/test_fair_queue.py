"""Callers take turns, whatever their backlogs."""

from hypothesis import given
from hypothesis import strategies as st

from infra.runtime.fair_queue import FairQueue

CALLERS = (None, "ann", "bob")


def test_a_turn_ends_when_the_budget_is_spent_and_the_next_caller_goes_first() -> None:
    queue = FairQueue[str]()
    for caller, item, cost in [
        ("ann", "a1", 5),
        ("ann", "a2", 5),
        ("bob", "b1", 1),
        (None, "n1", 1),
    ]:
        queue.put(caller, item, cost)
    assert [queue.take(5) for _ in range(3)] == [["a1"], ["b1", "n1", "a2"], []]


def test_an_expensive_item_waits_until_another_caller_has_had_as_much() -> None:
    queue = FairQueue[str]()
    queue.put("ann", "large", 100)
    for _ in range(200):
        queue.put("bob", "small", 1)
    taken = [item for turn in iter(lambda: queue.take(10), []) for item in turn]
    assert taken.index("large") == 90


def test_shedding_takes_the_newest_item_of_the_longest_queue() -> None:
    queue = FairQueue[str]()
    for caller, item in [("bob", "b1"), ("ann", "a1"), ("ann", "a2"), ("ann", "a3"), ("bob", "b2")]:
        queue.put(caller, item, 1)
    assert queue.shed() == "a3"
    assert queue.take(9) == ["b1", "b2", "a1", "a2"]


@given(st.lists(st.tuples(st.sampled_from(CALLERS), st.integers(1, 9))), st.integers(1, 20))
def test_every_item_is_taken_once_in_its_callers_order_and_no_caller_is_passed_over(
    items: list[tuple[str | None, int]], budget: int
) -> None:
    queue = FairQueue[int]()
    for index, (caller, cost) in enumerate(items):
        queue.put(caller, index, cost)
    turns = [*iter(lambda: queue.take(budget), [])]
    assert not queue
    for caller in CALLERS:
        own = [index for index, (each, _) in enumerate(items) if each == caller]
        assert [index for turn in turns for index in turn if index in own] == own
        served_in = [number for number, turn in enumerate(turns) if set(turn) & set(own)]
        if all(cost <= budget for _, cost in items):
            assert all(
                b - a <= len(CALLERS) for a, b in zip([-1, *served_in], served_in, strict=False)
            )
