"""The rows of each table, as docs/guide/sql.md describes them, and their Arrow types.

Rows are collected into raw batches, which `final_batch` converts column by column. Each field's
annotation says how: see `ewallet.export.columns`.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from functools import cache, lru_cache
from typing import Annotated, Any, Final, get_type_hints

import numpy as np
import pyarrow as pa
from msgspec import Struct, structs

from contracts.arrays import Numbers
from contracts.coordination import COORDINATION_NAMES
from contracts.messages.commands import AccountStatus, Period
from ewallet.export.columns import (
    ACCOUNT_AS_BALANCE,
    AMOUNT,
    CURRENCY,
    MEMO_AS_METADATA,
    MEMO_AS_REFERENCE,
    METADATA,
    TIME,
    Column,
    Context,
    enum_labels,
    labels,
    plain,
)
from proxy.problems import BY_REJECTION
from proxy.responses.representations import KIND_NAMES


class TransferStatus(IntEnum):
    """The state of a transfer at the end of the history."""

    COMPLETED = 0
    REJECTED = 1
    PENDING = 2


class HoldStatus(IntEnum):
    """The state of a hold at the end of the history."""

    OPEN = 0
    CAPTURED = 1
    VOIDED = 2
    EXPIRED = 3


OPENING: Final = max(KIND_NAMES) + 1
"""The kind of an entry that has an account's whole balance at a base."""

_CODES: Final = {reason: problem.code for reason, problem in BY_REJECTION.items()}

Text = Annotated[str, plain(pa.string())]
OptionalText = Annotated[str | None, plain(pa.string())]
Flag = Annotated[bool, plain(pa.bool_())]
Number = Annotated[int, plain(pa.int32())]
OptionalNumber = Annotated[int | None, plain(pa.int32())]
EventSequence = Annotated[int, plain(pa.int64())]
Amount = Annotated[int, AMOUNT]
OptionalAmount = Annotated[int | None, AMOUNT]
Time = Annotated[int, TIME]
OptionalTime = Annotated[int | None, TIME]
Currency = Annotated[int, CURRENCY]
"""An index into the list of currencies that `final_batch` takes."""
Memo = Annotated[str, MEMO_AS_REFERENCE]
"""The table shows its reference here, and its metadata in the place of `Metadata`."""
Metadata = Annotated[None, METADATA]


class Row(Struct, array_like=True, gc=False):
    """A row of any table."""


class AccountRow(Row):
    """An account at the end of the history."""

    account_id: Text
    currency: Currency
    balance: Amount
    overdraft_limit: Amount
    owner: Text
    status: Annotated[int, enum_labels(AccountStatus)]
    opened_at: Time
    partition: Number
    held: Amount = 0
    max_balance: OptionalAmount = None
    spending_limit: OptionalAmount = None
    spending_limit_per: Annotated[int | None, enum_labels(Period)] = None
    memo: Annotated[str, MEMO_AS_METADATA] = ""


class TransferRow(Row):
    """A transfer, or one leg of a transaction."""

    transaction_id: Text
    from_account_id: Text
    to_account_id: Text
    amount: Amount
    currency: Currency
    memo: Memo
    status: Annotated[int, enum_labels(TransferStatus)]
    code: Annotated[int | None, labels(_CODES)]
    coordination: Annotated[int, labels(COORDINATION_NAMES)]
    caller: OptionalText
    """None if the payment began before a base."""
    time: Time
    partition: Number
    sequence: EventSequence
    transfer_index: OptionalNumber = None
    leg: OptionalNumber = None
    """As in the API, the index of the transfer that made the transaction fail."""
    hold_id: OptionalText = None
    refund_of_account_id: OptionalText = None
    """The original's first payer."""
    refund_of_transaction_id: OptionalText = None
    force: Flag = False
    requested_amount: OptionalAmount = None
    metadata: Metadata = None


class EntryRow(Row):
    """A change of an account's balance."""

    account_id: Text
    amount: Amount
    account_index: Annotated[int, ACCOUNT_AS_BALANCE]
    """Its index in `State.accounts`. The table shows its balance after the entry instead."""
    currency: Currency
    counterparty_id: Text
    transaction_id: Text
    memo: Memo
    time: Time
    partition: Number
    sequence: EventSequence
    kind: Annotated[int, labels({**KIND_NAMES, OPENING: "opening"})]
    transfer_index: OptionalNumber = None
    metadata: Metadata = None
    refund_of_account_id: OptionalText = None
    refund_of_transaction_id: OptionalText = None
    force: Flag = False


class ClearingRow(Row):
    """A change of the money in transit: postings to a partition's clearing account."""

    amount: Amount
    currency: Currency
    time: Time
    partition: Number


class HoldRow(Row):
    """A hold that a client placed."""

    account_id: Text
    hold_id: Text
    amount: Amount
    currency: Currency
    memo: Memo
    status: Annotated[int, enum_labels(HoldStatus)]
    expires_at: OptionalTime
    placed_at: Time
    partition: Number
    sequence: EventSequence
    closed_at: OptionalTime = None
    captured_amount: OptionalAmount = None
    transaction_id: OptionalText = None
    replaces: OptionalText = None
    replaced_by: OptionalText = None
    metadata: Metadata = None


class AssetRow(Row):
    """A custom asset."""

    code: Text
    decimals: Number
    defined_at: Time


TABLES: Final[Mapping[str, type[Row]]] = {
    "accounts": AccountRow,
    "transfers": TransferRow,
    "entries": EntryRow,
    "clearing": ClearingRow,
    "holds": HoldRow,
    "assets": AssetRow,
}


@cache
def _columns(kind: type[Row]) -> dict[str, Column]:
    """Return the `Column` in each field's annotation, by the field's name."""
    hints = get_type_hints(kind, include_extras=True)
    return {name: hints[name].__metadata__[0] for name in kind.__struct_fields__}


@cache
def raw_schema(kind: type[Row]) -> pa.Schema:
    """Return the schema of a batch whose values are those of rows."""
    return pa.schema([(name, column.raw_type) for name, column in _columns(kind).items()])


def final_schema(kind: type[Row]) -> pa.Schema:
    """Return the schema of the result of `final_batch`."""
    fields = [
        (column.final_name or name, column.final_type) for name, column in _columns(kind).items()
    ]
    return pa.schema(fields)


def batch_of_rows(kind: type[Row], rows: Sequence[Row]) -> pa.RecordBatch:
    """Transpose rows into a raw batch."""
    tuples = list(map(structs.astuple, rows))
    array = pa.array(tuples, pa.struct(raw_schema(kind)))
    return pa.RecordBatch.from_struct_array(array)


def batch_of_columns(kind: type[Row], count: int, /, **columns: Any) -> pa.RecordBatch:
    """Return a raw batch. A column is an array, or one value for all rows; by default null."""
    schema = raw_schema(kind)
    arrays = [
        _array(columns.get(name), arrow_type, count)
        for name, arrow_type in zip(schema.names, schema.types, strict=True)
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _array(column: Any, arrow_type: pa.DataType, count: int) -> pa.Array:
    if column is None or isinstance(column, int | str):
        # Rounding up to a power of two lets batches of different sizes share a cached array.
        capacity = 1 << count.bit_length()
        return _repeated(column, arrow_type, capacity).slice(0, count)
    if isinstance(column, np.ndarray):
        integers = column.astype(f"i{arrow_type.byte_width}", copy=False)
        return pa.Array.from_buffers(arrow_type, count, [None, pa.py_buffer(integers)])
    return column


@lru_cache(maxsize=64)
def _repeated(value: int | str | None, arrow_type: pa.DataType, count: int) -> pa.Array:
    return pa.repeat(pa.scalar(value, arrow_type), count)


def with_columns(batch: pa.RecordBatch, **columns: Any) -> pa.RecordBatch:
    """Return a raw batch in which some columns are replaced by sequences of values."""
    for name, values in columns.items():
        index = batch.schema.get_field_index(name)
        array = pa.array(values, batch.schema.types[index])
        batch = batch.set_column(index, name, array)
    return batch


def final_batch(
    kind: type[Row],
    raw: pa.RecordBatch,
    currencies: Sequence[str],
    balances_minor: Numbers | None = None,
) -> pa.RecordBatch:
    """Convert a raw batch to decimals, timestamps, text and maps.

    A batch of entries needs `balances_minor`, the account's balance after each.
    """
    context = Context(raw, currencies, balances_minor)
    arrays = [column.convert(raw[name], context) for name, column in _columns(kind).items()]
    return pa.RecordBatch.from_arrays(arrays, schema=final_schema(kind))
