"""A refund returns credit first, the last source first, and takes nothing from the customer."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.draws import legs_to_sources
from contracts.messages.commands import LinkedTransfer


def leg(payer: str, payee: str, amount_minor: int) -> LinkedTransfer:
    return LinkedTransfer(payer, payee, amount_minor, "USD")


def back(amount_minor: int) -> LinkedTransfer:
    return leg("shop", "ann", amount_minor)


def added(
    refund: list[LinkedTransfer], drawn: list[int], refunded: list[int]
) -> list[LinkedTransfer]:
    """Return the legs to the sources `ann@0`, `ann@1` and so on, which have paid `drawn`."""
    paid = tuple(leg(f"ann@{number}", "ann", minor) for number, minor in enumerate(drawn))
    totals = {(f"ann@{number}", "ann"): minor for number, minor in enumerate(refunded)}
    return [*legs_to_sources(tuple(refund), paid, totals)]


@pytest.mark.parametrize(
    ("refund", "refunded", "expected"),
    [
        ([back(2)], [0, 0], {"ann@1": 2}),
        ([back(3)], [0, 0], {"ann@1": 3}),
        ([back(4)], [0, 0], {"ann@1": 3, "ann@0": 1}),
        ([back(100)], [0, 0], {"ann@1": 3, "ann@0": 4}),
        ([back(2)], [0, 2], {"ann@1": 1, "ann@0": 1}),
        ([back(5)], [4, 0], {"ann@1": 3}),
        ([back(2)], [4, 3], {}),
        ([back(1), leg("rider", "ann", 1)], [0, 0], {"ann@1": 2}),
        ([back(2), leg("fees", "shop", 1)], [0, 0], {"ann@1": 2}),
        ([leg("fees", "shop", 1)], [0, 0], {}),
        ([back(3), leg("ann", "cashback", 1)], [0, 0], {"ann@1": 2}),
        ([leg("ann", "cashback", 1)], [0, 0], {}),
    ],
)
def test_sources_that_paid_4_and_3_get_back_what_the_table_says(
    refund: list[LinkedTransfer], refunded: list[int], expected: dict[str, int]
) -> None:
    assert added(refund, [4, 3], refunded) == [leg("ann", *each) for each in expected.items()]


@given(
    drawn=st.lists(st.integers(1, 9), min_size=1, max_size=4),
    claims=st.lists(st.tuples(st.integers(1, 12), st.integers(0, 8)), max_size=8),
)
def test_stale_totals_give_the_right_amounts_or_exceed_a_bound(
    drawn: list[int], claims: list[tuple[int, int]]
) -> None:
    def totals_after(minor: int, seen: list[int]) -> list[int]:
        totals = [*history[-1]]
        for each in added([back(minor)], drawn, seen):
            totals[int(each.to_account_id[-1])] += each.amount_minor
        return totals

    # The model: a stack with each cent of credit, named by its source.
    owed = [source for source, minor in enumerate(drawn) for _ in range(minor)]
    history = [[0] * len(drawn)]
    for minor, age in claims:
        del owed[-minor:]
        expected = [paid - owed.count(source) for source, paid in enumerate(drawn)]
        assert totals_after(minor, history[-1]) == expected
        stale = totals_after(minor, history[age % len(history)])
        is_exceeded = any(total > paid for total, paid in zip(stale, drawn, strict=True))
        assert is_exceeded or stale == expected
        history.append(expected)
