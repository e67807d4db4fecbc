"""Loops over the columns of a batch, as named NumPy operations that several packages share.

The example in each docstring runs as a test. Integer sums wrap around at 64 bits, so a sum is exact
if its final value fits, even when an interim value does not.
"""

from collections.abc import Iterable
from itertools import accumulate, pairwise
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

Numbers = NDArray[np.int64]
Mask = NDArray[np.bool_]

_ROW_BITS: Final = 32
_ROW_MASK: Final = (1 << _ROW_BITS) - 1


def distinct(values: NDArray[np.integer]) -> NDArray[np.intp]:
    """Return the values that occur, in ascending order. They must be small and not negative.

    >>> distinct(np.array([7, 3, 7])).tolist()
    [3, 7]
    """
    # Counting is faster than `np.unique`, which sorts.
    return np.flatnonzero(np.bincount(values))


def repeats(values: NDArray[np.integer]) -> NDArray[np.integer]:
    """Return each value once for every time that it recurs, in ascending order.

    >>> repeats(np.array([7, 3, 7])).tolist()
    [7]
    """
    # Sorting makes equal values neighbours.
    ascending = np.sort(values)
    equals_previous = ascending[1:] == ascending[:-1]
    repeated: NDArray[np.integer] = ascending[1:][equals_previous]
    return repeated


def run_starts(values: NDArray[np.integer]) -> NDArray[np.intp]:
    """Return the row at which each run of equal values starts.

    >>> run_starts(np.array([3, 7, 7])).tolist()
    [0, 1]
    """
    is_start = np.ones(len(values), np.bool_)
    is_start[1:] = values[1:] != values[:-1]
    return np.flatnonzero(is_start)


def slices_of(lengths: Iterable[int]) -> list[slice]:
    """Return the slices that cut a sequence into consecutive parts of these lengths.

    >>> ["annbocy"[part] for part in slices_of([3, 2, 2])]
    ['ann', 'bo', 'cy']
    """
    bounds = accumulate(lengths, initial=0)
    return [slice(start, stop) for start, stop in pairwise(bounds)]


def starts_of(lengths: Numbers) -> Numbers:
    """Return where each of consecutive parts of these lengths starts.

    >>> starts_of(np.array([3, 2, 2])).tolist()
    [0, 3, 5]
    """
    starts: Numbers = lengths.cumsum() - lengths
    return starts


def zero_unless(is_kept: Mask, values: Numbers) -> Numbers:
    """Return a copy of the values, with 0 where the mask is false.

    >>> zero_unless(np.array([True, False, True]), np.array([10, 5, 4])).tolist()
    [10, 0, 4]
    """
    return values * is_kept


def interleaved(first: NDArray[Any], second: NDArray[Any]) -> NDArray[Any]:
    """Return one column that alternates between the values of two.

    >>> interleaved(np.array([1, 2, 3]), np.array([10, 20, 30])).tolist()
    [1, 10, 2, 20, 3, 30]
    """
    return np.stack([first, second], axis=1).ravel()


def sums_by_account(accounts: NDArray[np.integer], amounts: Numbers, account_count: int) -> Numbers:
    """Return the sum of the amounts of each account, from 0 to `account_count` - 1.

    >>> sums_by_account(np.array([2, 0, 2]), np.array([10, 5, -4]), 3).tolist()
    [5, 0, 6]
    """
    # `np.bincount` would sum the amounts as floats, which are not exact.
    sums = np.zeros(account_count, np.int64)
    np.add.at(sums, accounts, amounts)
    return sums


def running_sums(accounts: NDArray[np.integer], amounts: Numbers) -> Numbers:
    """Return, for each row, the sum of its account's amounts up to and including that row.

    An account is any signed 32-bit number.

    >>> running_sums(np.array([7, 3, 7]), np.array([10, 5, -4])).tolist()
    [10, 5, 6]
    """
    # Group the rows by account, and keep their order within each. Sorting pairs that are packed
    # into one integer is several times as fast as a stable argsort.
    pairs = accounts.astype(np.int64, copy=False) << _ROW_BITS | np.arange(len(accounts))
    pairs.sort()
    rows = pairs & _ROW_MASK
    grouped_amounts = amounts.take(rows)

    # One prefix sum runs on from each account to the next, so subtract the earlier accounts' part.
    prefix_sums = np.cumsum(grouped_amounts)
    starts = run_starts(pairs >> _ROW_BITS)
    earlier_sums = prefix_sums.take(starts) - grouped_amounts.take(starts)
    row_counts = np.diff(starts, append=len(rows))
    prefix_sums -= earlier_sums.repeat(row_counts)

    sums = np.empty_like(prefix_sums)
    sums[rows] = prefix_sums
    return sums
