"""Columnar batches are equivalent to the same commands and events sent singly."""

import re
from typing import Any

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.chain import Chained, Tip, verify_frame
from contracts.limits import ID_LENGTH_MAX
from contracts.messages.batches import (
    COMPLETED,
    DUPLICATE,
    InvalidBatchError,
    Outcomes,
    TransferBatch,
    accounts_of,
    columns_of,
    joined_by_spaces,
    texts_in,
    transfers_of,
)
from contracts.messages.commands import Caller, Transfer
from contracts.messages.events import TransferCompleted, TransferDeduplicated, TransferRejected
from contracts.messages.frames import (
    DECIDED_BATCH,
    TRANSFER_BATCH,
    DecidedBatch,
    Source,
)
from contracts.rejections import Rejection

ANN = Caller("ann", may_debit_any=False)


def numbers(kind: str, *values: int) -> bytes:
    return np.array(values, kind).tobytes()


BATCH = TransferBatch(
    sender_id="proxy",
    first_number=7,
    caller=ANN,
    currency="USD",
    account_ids="ann ben cat",
    payers=numbers("<u4", 0, 0, 1),
    payees=numbers("<u4", 1, 2, 0),
    amounts_minor=numbers("<i8", 10, 2**63 - 1, 5),
    transaction_ids="t1long-id3",
    id_ends=numbers("<u4", 2, 9, 10),
)


def test_a_batch_is_equivalent_to_its_transfers() -> None:
    transfers = transfers_of(TRANSFER_BATCH.decode(TRANSFER_BATCH.encode(BATCH)))
    assert transfers == [
        Transfer("ann", "ben", 10, "USD", "t1", caller=ANN),
        Transfer("ann", "cat", 2**63 - 1, "USD", "long-id", caller=ANN),
        Transfer("ben", "ann", 5, "USD", "3", caller=ANN),
    ]


def test_a_decided_batch_is_equivalent_to_a_frame_with_one_event_per_transfer() -> None:
    tip = Tip(sequence=4, hash=b"h" * 32, epoch=2, at_ms=1_000)
    outcomes = Outcomes(
        bytes((COMPLETED, Rejection.INSUFFICIENT_FUNDS, DUPLICATE)), numbers("<i8", 3)
    )
    decided = DecidedBatch(2, 5, tip.hash, 9, 1_001, replace(BATCH, memos=("x", "", "")), outcomes)
    data = DECIDED_BATCH.encode(decided)
    link = verify_frame(tip, data)
    assert isinstance(link, Chained)
    assert (link.tip.sequence, link.tip.at_ms) == (7, 1_001)
    assert link.content == decided
    frame = decided.expanded()
    assert frame.sources == [Source("proxy", 7, 1_001, 3)]
    assert list(frame.callers_of_events()) == [ANN] * 3
    assert frame.events == [
        TransferCompleted("ann", "ben", 10, "USD", "t1", "x"),
        TransferRejected("ann", "cat", 2**63 - 1, "USD", "long-id", Rejection.INSUFFICIENT_FUNDS),
        TransferDeduplicated("ben", "3", 3),
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {"payers": b""},
        {"payers": numbers("<u4", 0, 0)},
        {"payees": numbers("<u4", 1, 3, 0)},
        {"amounts_minor": numbers("<i8", 1, 0, 1)},
        {"amounts_minor": numbers("<i8", 1, -1, 1)},
        {"amounts_minor": numbers("<i8", 1, 1)},
        {"amounts_minor": numbers("<i8", 1, 1, 1) + b"x"},
        {"transaction_ids": "t1long-id"},
        {"transaction_ids": "t1long-idé"},
        {"id_ends": numbers("<u4", 2, 2, 10)},
        {"id_ends": numbers("<u4", 9, 2, 10)},
        {"transaction_ids": "x" * 67, "id_ends": numbers("<u4", 1, 2, 67)},
        {"memos": ("one",)},
        {"account_ids": "ann ben"},
        {"account_ids": "ann ben  cat"},
        {"account_ids": "ann ben ca\0"},
        {"account_ids": f"ann ben {'x' * 65}"},
        {"account_ids": " ".join(map(str, range(28_001)))},
    ],
)
def test_inconsistent_columns_are_rejected(changes: dict[str, Any]) -> None:
    with pytest.raises(InvalidBatchError):
        columns_of(replace(BATCH, **changes))


@given(st.data())
def test_arbitrary_column_bytes_raise_only_invalid_batch_error(data: st.DataObject) -> None:
    columns = data.draw(
        st.fixed_dictionaries(
            {},
            optional={
                "account_ids": st.text("ab é", max_size=12),
                "payers": st.binary(max_size=16),
                "payees": st.binary(max_size=16),
                "amounts_minor": st.binary(max_size=32),
                "id_ends": st.binary(max_size=16),
                "transaction_ids": st.text(max_size=12),
            },
        )
    )
    try:
        found = transfers_of(replace(BATCH, **columns))
    except InvalidBatchError:
        return
    ids = "".join(each.transaction_id for each in found)
    assert ids == columns.get("transaction_ids", BATCH.transaction_ids)
    assert min(each.amount_minor for each in found) > 0


ID = re.compile(rf"[A-Za-z0-9_:.@-]{{1,{ID_LENGTH_MAX}}}")
OF_ONE_LENGTH = [
    st.lists(st.text("ab@", min_size=length, max_size=length), min_size=1, max_size=5)
    for length in (0, 1, 3, 4, ID_LENGTH_MAX, ID_LENGTH_MAX + 1)
]
OF_ANY_LENGTH = st.lists(
    st.text("ab", max_size=5) | st.text("ab\0é?", max_size=3), min_size=1, max_size=5
)


@example(["a", "bcd"])  # as long as two ids of two characters
@example(["ab", "", "cdef"])
@example(["ab\0cd"])  # another separator, where a space could be
@example(["a", "b" * ID_LENGTH_MAX])
@given(st.one_of(OF_ONE_LENGTH) | OF_ANY_LENGTH)
def test_a_batch_has_exactly_the_accounts_that_it_lists_if_each_is_valid(ids: list[str]) -> None:
    batch = replace(BATCH, account_ids=" ".join(ids))
    if not all(map(ID.fullmatch, ids)):
        with pytest.raises(InvalidBatchError):
            accounts_of(batch)
        return
    found = accounts_of(batch)
    assert found.tolist() == [each.encode() for each in ids]
    assert joined_by_spaces(found) == batch.account_ids


@given(st.lists(st.binary(max_size=9), max_size=6))
def test_a_text_is_padded_with_zeros_and_never_with_its_neighbour(texts: list[bytes]) -> None:
    found = texts_in(b"".join(texts), np.array([*map(len, texts)], np.int64))
    assert found.itemsize % 4 == 0
    assert found.tobytes() == b"".join(text.ljust(found.itemsize, b"\0") for text in texts)
