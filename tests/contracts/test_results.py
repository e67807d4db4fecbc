"""The sizes of the largest transaction's result, outcome and record, on which frames depend."""

import pytest
from msgspec import msgpack

from contracts.coordination import Coordination, Sides
from contracts.limits import (
    EVENT_BYTES_MAX,
    ID_LENGTH_MAX,
    MEMO_BYTES_MAX,
    PARTITION_COUNT_MAX,
    PAYMENT_BYTES_MAX,
    RESULT_BYTES_MAX,
    TRANSACTION_MEMOS_BYTES_MAX,
    TRANSACTION_TRANSFERS_MAX,
)
from contracts.messages.commands import Draw, LinkedTransfer
from contracts.messages.events import TransactionFinished
from contracts.messages.queries import TransactionRecord, TransferResponse
from contracts.messages.results import Result
from contracts.messages.steps import ShareResponse, weight_of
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


LARGE = 2**63 - 1
NAME = "x" * ID_LENGTH_MAX
SEQUENCE = (PARTITION_COUNT_MAX - 1, LARGE)


def test_an_outcome_fits_the_weight_of_the_response_that_causes_it() -> None:
    for count in range(1, TRANSACTION_TRANSFERS_MAX + 1):
        response = ShareResponse(NAME, NAME, 0, count, may_decide=False, reserved=Sides.NONE)
        others = (SEQUENCE,) * (2 * count - 1)
        outcome = TransactionFinished(NAME, NAME, max(Rejection), count, others)
        assert len(msgpack.encode(outcome)) <= weight_of(response) * EVENT_BYTES_MAX


@pytest.mark.parametrize("source_count", [0, TRANSACTION_TRANSFERS_MAX - 16])
def test_the_largest_record_fits(source_count: int) -> None:
    requested_count = TRANSACTION_TRANSFERS_MAX - source_count
    memo = "m" * (TRANSACTION_MEMOS_BYTES_MAX // requested_count)
    memos = [memo] * requested_count + [""] * source_count
    transfers = tuple(LinkedTransfer(NAME, NAME, LARGE, "ABCDEFGH:9", each) for each in memos)
    record = TransferResponse(
        partition=PARTITION_COUNT_MAX - 1,
        sequence=LARGE,
        at_ms=LARGE,
        to_account_id=NAME,
        amount_minor=LARGE,
        currency="ABCDEFGH:9",
        rejection=None,
        balance_minor=LARGE,
        coordination=Coordination.TCC,
        is_finished=True,
        steps=[],
        memo="m" * MEMO_BYTES_MAX,
        from_account_id=NAME,
        transaction_id=NAME,
        sequences=(SEQUENCE,) * (2 * requested_count - 1),
        transaction=TransactionRecord(transfers, NAME, None, Draw((NAME,) * source_count)),
    )
    assert len(msgpack.encode(record)) <= PAYMENT_BYTES_MAX
