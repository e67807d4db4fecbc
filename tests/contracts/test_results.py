"""The size of results, on which the size of their frames depends."""

from msgspec import msgpack

from contracts.limits import PARTITION_COUNT_MAX, RESULT_BYTES_MAX, TRANSACTION_TRANSFERS_MAX
from contracts.messages.results import Result
from contracts.rejections import Rejection


def test_the_result_of_a_transaction_with_every_account_in_another_partition_fits() -> None:
    large = 2**63 - 1
    others = ((PARTITION_COUNT_MAX - 1, large),) * (2 * TRANSACTION_TRANSFERS_MAX - 1)
    result = Result(
        large,
        max(Rejection),
        large,
        large,
        large,
        duplicate=True,
        to_sequence=large,
        sequences=others,
    )
    assert len(msgpack.encode(result)) <= RESULT_BYTES_MAX
