"""The load of `bench.contention` has the shape that docs/benchmarks.md describes."""

from collections import Counter
from itertools import islice

import pytest

from bench.loads.accounts import account_ids
from bench.loads.batches import Batches
from bench.loads.hot_accounts import hot_payments, least_funds_minor

IDS = account_ids(200)
ITEMS = 2_000
SEED = 7


@pytest.fixture(scope="module")
def sent() -> list[tuple[str, str, int]]:
    batches = Batches(IDS, ITEMS, SEED, is_hot=True)
    rows = [*batches.next().to_pylist(), *batches.next().to_pylist()]
    return [(row["from_account_id"], row["to_account_id"], row["amount_minor"]) for row in rows]


def test_ten_accounts_take_part_in_63_percent_of_the_payments(
    sent: list[tuple[str, str, int]],
) -> None:
    pairs = [{payer, payee} for payer, payee, _ in sent]
    assert all(len(pair) == 2 for pair in pairs)
    hot = dict(Counter(each for pair in pairs for each in pair).most_common(10))
    with_hot = [pair for pair in pairs if pair & hot.keys()]
    assert len(with_hot) / len(pairs) == pytest.approx(0.63, abs=0.02)


def test_every_account_is_empty_at_some_point_and_none_is_overdrawn(
    sent: list[tuple[str, str, int]],
) -> None:
    funds = least_funds_minor(len(IDS), islice(hot_payments(len(IDS), ITEMS, SEED), 2))
    balances = dict(zip(IDS, funds, strict=True))
    lowest = balances.copy()
    for payer, payee, amount in sent:
        balances[payer] -= amount
        balances[payee] += amount
        lowest[payer] = min(lowest[payer], balances[payer])
    assert set(lowest.values()) == {0}
