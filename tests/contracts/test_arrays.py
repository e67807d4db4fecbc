"""The shared array operations agree with the loops that they stand for."""

from collections import Counter

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from contracts.arrays import running_sums

ACCOUNTS = st.sampled_from([-(2**31), -1, 0, 1, 2, 2**31 - 1])
AMOUNTS = st.integers(-(2**63), 2**63 - 1)


def wrapped(number: int) -> int:
    return (number + 2**63) % 2**64 - 2**63


@given(st.lists(st.tuples(ACCOUNTS, AMOUNTS)))
def test_an_accounts_running_sum_is_unaffected_by_other_accounts_and_their_overflows(
    rows: list[tuple[int, int]],
) -> None:
    sums: Counter[int] = Counter()
    expected = []
    for account, amount in rows:
        sums[account] += amount
        expected.append(wrapped(sums[account]))
    accounts = np.array([account for account, _ in rows], np.int32)
    amounts = np.array([amount for _, amount in rows], np.int64)
    assert running_sums(accounts, amounts).tolist() == expected
