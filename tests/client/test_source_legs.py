"""A refund returns credit first, the last source first, and takes nothing from the customer."""

from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ewallet_client import RejectedError, UnavailableError
from ewallet_client._refunds import source_legs


def leg(payer: str, payee: str, amount: object) -> Any:
    return {
        "from_account_id": payer,
        "to_account_id": payee,
        "amount": str(amount),
        "currency": "USD",
    }


def record(drawn: list[int], refunded: list[int]) -> dict[str, Any]:
    """Return an order of 100, for which the sources `ann@0`, `ann@1` and so on have paid."""
    price = leg("ann", "shop", 100)
    legs = [leg(f"ann@{number}", "ann", usd) for number, usd in enumerate(drawn)]
    totals = zip([price, *legs], [sum(refunded), *refunded], strict=True)
    return {
        "status": "completed",
        "transaction_id": "order",
        "transfers": [price, *legs],
        "drawn": [
            {"account_id": each["from_account_id"], "amount": each["amount"]} for each in legs
        ],
        "refunds": [pair | {"refunded": str(usd)} for pair, usd in totals],
    }


def back(usd: object) -> Any:
    return leg("shop", "ann", usd)


@pytest.mark.parametrize(
    ("transfers", "refunded", "expected"),
    [
        ([back(2)], [0, 0], {"ann@1": "2"}),
        ([back(3)], [0, 0], {"ann@1": "3"}),
        ([back("3.01")], [0, 0], {"ann@1": "3", "ann@0": "0.01"}),
        ([back(100)], [0, 0], {"ann@1": "3", "ann@0": "4"}),
        ([back(2)], [0, 2], {"ann@1": "1", "ann@0": "1"}),
        ([back(5)], [4, 0], {"ann@1": "3"}),
        ([back(2)], [4, 3], {}),
        ([back(1), leg("rider", "ann", 1)], [0, 0], {"ann@1": "2"}),
        ([back(2), leg("fees", "shop", 1)], [0, 0], {"ann@1": "2"}),
        ([leg("fees", "shop", 1)], [0, 0], {}),
        ([back(3), leg("ann", "cashback", 1)], [0, 0], {"ann@1": "2"}),
        ([leg("ann", "cashback", 1)], [0, 0], {}),
    ],
)
def test_sources_that_paid_4_and_3_get_back_what_the_table_says(
    transfers: list[Any], refunded: list[int], expected: dict[str, str]
) -> None:
    legs = source_legs(transfers, record([4, 3], refunded), None)
    assert {each["to_account_id"]: str(each["amount"]) for each in legs} == expected


@given(
    drawn=st.lists(st.integers(1, 9), min_size=1, max_size=4),
    claims=st.lists(st.tuples(st.integers(1, 12), st.integers(0, 8)), max_size=8),
)
def test_a_stale_record_gives_the_right_amounts_or_exceeds_a_bound(
    drawn: list[int], claims: list[tuple[int, int]]
) -> None:
    def totals_after(usd: int, seen: list[int]) -> list[int]:
        totals = [*history[-1]]
        for each in source_legs([back(usd)], record(drawn, seen), None):
            totals[int(each["to_account_id"][-1])] += int(Decimal(each["amount"]))
        return totals

    # The model: a stack with each dollar of credit, named by its source.
    owed = [source for source, usd in enumerate(drawn) for _ in range(usd)]
    history = [[0] * len(drawn)]
    for usd, age in claims:
        del owed[-usd:]
        expected = [paid - owed.count(source) for source, paid in enumerate(drawn)]
        assert totals_after(usd, history[-1]) == expected
        stale = totals_after(usd, history[age % len(history)])
        is_exceeded = any(total > paid for total, paid in zip(stale, drawn, strict=True))
        assert is_exceeded or stale == expected
        history.append(expected)


def test_nothing_is_computed_from_a_record_without_refunds_but_a_repeat_needs_none() -> None:
    original = record([4], [4])
    del original["refunds"]
    with pytest.raises(UnavailableError, match="not known"):
        source_legs([back(2)], original, None)
    credit = leg("ann", "ann@0", 2)
    assert source_legs([back(2)], original, {"transfers": [back(2), credit]}) == [credit]
    assert source_legs([back(2)], original, back(2)) == []

    del original["drawn"]
    with pytest.raises(UnavailableError, match="no outcome"):
        source_legs([back(2)], original | {"status": "pending"}, None)


@pytest.mark.parametrize("wrong", [leg("ann", "ann@0", 4), back("NaN"), back("2,50"), back(-1)])
def test_a_transfer_to_a_source_or_a_malformed_amount_is_rejected(wrong: Any) -> None:
    with pytest.raises(RejectedError) as raised:
        source_legs([back(2), wrong], record([4], [0]), None)
    assert raised.value.code == "invalid_request"
