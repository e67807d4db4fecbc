"""Running totals of one partition's balances, by currency. `Accounts` keeps them as it posts."""

from collections.abc import Iterable

import numpy as np

from contracts.arrays import Numbers
from contracts.postings import total_minor

Totals = tuple[int, int, int]
"""The sum of the positive balances, that of the negative ones, and the money in transit, in minor
units of one currency. They add up to 0, and each may overflow 64 bits.
"""


def encode_totals(totals: Totals) -> str:
    """Return totals as decimal text, because MessagePack's integers have only 64 bits."""
    positive, negative, in_transit = totals
    return f"{positive} {negative} {in_transit}"


def decode_totals(text: str) -> Totals:
    """Read what `encode_totals` wrote."""
    positive, negative, in_transit = map(int, text.split())
    return positive, negative, in_transit


def sum_totals(parts: Iterable[Totals]) -> Totals:
    """Add up the totals of one or more partitions."""
    positive, negative, in_transit = map(sum, zip(*parts, strict=True))
    return positive, negative, in_transit


class BalanceSums:
    """The sums of the positive and of the negative balances in one currency."""

    __slots__ = ("negative_minor", "positive_minor")

    def __init__(self) -> None:
        self.positive_minor = 0
        self.negative_minor = 0

    def replace(self, before_minor: int, after_minor: int) -> None:
        """Account for the change of one balance."""
        if before_minor < 0:
            self.negative_minor -= before_minor
        else:
            self.positive_minor -= before_minor
        if after_minor < 0:
            self.negative_minor += after_minor
        else:
            self.positive_minor += after_minor

    def add(self, balances_minor: Numbers, sign: int = 1) -> None:
        """Add balances to the sums, or remove them with a `sign` of -1."""
        self.positive_minor += sign * total_minor(np.maximum(balances_minor, 0))
        self.negative_minor += sign * total_minor(np.minimum(balances_minor, 0))

    def post(
        self, numbers: Numbers, changes_minor: Numbers, before_minor: Numbers, after_minor: Numbers
    ) -> None:
        """Account for postings, given their accounts' balances before and after all of them.

        An account may occur many times. Only those whose balance changed its sign are deduplicated,
        which saves sorting the rest.
        """
        was_negative, is_negative = before_minor < 0, after_minor < 0
        self.negative_minor += total_minor(changes_minor[was_negative & is_negative])
        self.positive_minor += total_minor(changes_minor[~(was_negative | is_negative)])
        crossed = np.flatnonzero(was_negative != is_negative)
        if len(crossed):
            crossed = crossed[np.unique(numbers[crossed], return_index=True)[1]]
            self.add(before_minor[crossed], -1)
            self.add(after_minor[crossed])
