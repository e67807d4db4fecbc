"""Payments in which a few accounts are hot, and the least funds with which they all succeed."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

HOT_ACCOUNTS: Final = 10
HOT_SHARE: Final = 0.63
"""The share of payments in which a hot account takes part, as in one real payment graph."""


class Payments(NamedTuple):
    """A batch, as columns. An account is an index, and the hot accounts have the lowest."""

    payers: NDArray[np.int64]
    payees: NDArray[np.int64]
    amounts_minor: NDArray[np.int64]


def hot_payments(account_count: int, items: int, seed: int) -> Iterator[Payments]:
    """Yield batches of `items` payments without end. A hot account pays as often as it is paid."""
    rng = np.random.default_rng(seed)
    cold_count = account_count - HOT_ACCOUNTS
    while True:
        # Draw two different cold accounts, and then let a hot one replace either in some payments.
        first = rng.integers(0, cold_count, items)
        second = (first + rng.integers(1, cold_count, items)) % cold_count
        hot = rng.integers(0, HOT_ACCOUNTS, items)
        is_hot = rng.random(items) < HOT_SHARE
        replaces_payer = rng.random(items) < 0.5
        yield Payments(
            payers=np.where(is_hot & replaces_payer, hot, HOT_ACCOUNTS + first),
            payees=np.where(is_hot & ~replaces_payer, hot, HOT_ACCOUNTS + second),
            amounts_minor=rng.integers(100, 1_000, items),
        )


def least_funds_minor(account_count: int, batches: Iterable[Payments]) -> list[int]:
    """Return each account's lowest opening balance with which all payments succeed, in order."""
    funds = [0] * account_count
    net = [0] * account_count
    for batch in batches:
        for payer, payee, amount in np.column_stack(batch).tolist():
            net[payer] -= amount
            net[payee] += amount
            funds[payer] = max(funds[payer], -net[payer])
    return funds
