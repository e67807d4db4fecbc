"""The rows of each table, as docs/guide/sql.md describes them, and their Arrow types.

A row holds memos and integers: minor units, Unix ms and the numbers of labels. `finished` converts
whole columns of them to references, metadata, decimals, timestamps and text.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from functools import cache, lru_cache
from typing import Annotated, Any, Final, NamedTuple, get_type_hints

import numpy as np
import pyarrow as pa
from msgspec import Struct, structs
from numpy.typing import NDArray

from contracts.coordination import COORDINATION_NAMES
from contracts.limits import ASSET_DECIMALS_MAX
from contracts.memos import PAIR_SEPARATOR, metadata_of, reference_of
from contracts.messages.commands import AccountStatus, Period
from contracts.money import currency_code, decimals_of, is_currency
from proxy.problems import BY_REJECTION
from proxy.responses.representations import KIND_NAMES

DECIMAL: Final = pa.decimal128(38, ASSET_DECIMALS_MAX)
"""Exact for every amount of every currency. It is BigQuery's NUMERIC."""
TIMESTAMP: Final = pa.timestamp("ms", "UTC")
MAP: Final = pa.map_(pa.string(), pa.string())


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


class _Column(NamedTuple):
    raw: pa.DataType
    final: pa.DataType
    labels: pa.Array | None = None
    """The text for each number."""
    name: str = ""
    """Its name in the table, if that differs from its field's."""


def _labelled(names: Mapping[Any, str] | type[IntEnum]) -> _Column:
    texts: Mapping[Any, str] = (
        names if isinstance(names, Mapping) else {each: each.name.lower() for each in names}
    )
    labels = pa.array([texts.get(number, "") for number in range(max(texts) + 1)])
    return _Column(pa.int16(), _LABEL, labels)


_LABEL: Final = pa.dictionary(pa.int16(), pa.string())
_TEXT: Final = _Column(pa.string(), pa.string())
_NUMBER: Final = _Column(pa.int32(), pa.int32())
_AMOUNT: Final = _Column(pa.int64(), DECIMAL)
_TIME: Final = _Column(pa.int64(), TIMESTAMP)
_CURRENCY: Final = _Column(pa.int16(), _LABEL)
_REFERENCE: Final = _Column(pa.string(), pa.string(), name="reference")
_CODES: Final = {reason: problem.code for reason, problem in BY_REJECTION.items()}

Text = Annotated[str, _TEXT]
OptionalText = Annotated[str | None, _TEXT]
Flag = Annotated[bool, _Column(pa.bool_(), pa.bool_())]
Number = Annotated[int, _NUMBER]
OptionalNumber = Annotated[int | None, _NUMBER]
EventSequence = Annotated[int, _Column(pa.int64(), pa.int64())]
Amount = Annotated[int, _AMOUNT]
OptionalAmount = Annotated[int | None, _AMOUNT]
Time = Annotated[int, _TIME]
OptionalTime = Annotated[int | None, _TIME]
Currency = Annotated[int, _CURRENCY]
"""An index into the list of currencies that `finished` takes."""
Memo = Annotated[str, _REFERENCE]
"""The table shows its reference here, and its metadata in the place of `Metadata`."""
Metadata = Annotated[None, _Column(pa.null(), MAP)]


class Row(Struct, array_like=True, gc=False):
    """A row of any table."""


class AccountRow(Row):
    """An account at the end of the history."""

    account_id: Text
    currency: Currency
    balance: Amount
    overdraft_limit: Amount
    owner: Text
    status: Annotated[int, _labelled(AccountStatus)]
    opened_at: Time
    partition: Number
    held: Amount = 0
    max_balance: OptionalAmount = None
    spending_limit: OptionalAmount = None
    spending_limit_per: Annotated[int | None, _labelled(Period)] = None
    memo: Annotated[str, _Column(pa.string(), MAP, name="metadata")] = ""


class TransferRow(Row):
    """A transfer, or one leg of a transaction."""

    transaction_id: Text
    from_account_id: Text
    to_account_id: Text
    amount: Amount
    currency: Currency
    memo: Memo
    status: Annotated[int, _labelled(TransferStatus)]
    code: Annotated[int | None, _labelled(_CODES)]
    coordination: Annotated[int, _labelled(COORDINATION_NAMES)]
    caller: Text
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
    balance: Amount
    """Until `tables` computes the running balances, the account's index in its state."""
    currency: Currency
    counterparty_id: Text
    transaction_id: Text
    memo: Memo
    time: Time
    partition: Number
    sequence: EventSequence
    kind: Annotated[int, _labelled(KIND_NAMES)]
    transfer_index: OptionalNumber = None
    metadata: Metadata = None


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
    status: Annotated[int, _labelled(HoldStatus)]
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
def _columns(kind: type[Row]) -> dict[str, _Column]:
    hints = get_type_hints(kind, include_extras=True)
    return {name: hints[name].__metadata__[0] for name in kind.__struct_fields__}


@cache
def raw_schema(kind: type[Row]) -> pa.Schema:
    """Return the schema of a batch whose values are those of rows."""
    return pa.schema([(name, column.raw) for name, column in _columns(kind).items()])


def final_schema(kind: type[Row]) -> pa.Schema:
    """Return the schema of the result of `finished`."""
    return pa.schema([(each.name or name, each.final) for name, each in _columns(kind).items()])


def batch_of_rows(kind: type[Row], rows: Sequence[Row]) -> pa.RecordBatch:
    """Transpose rows into a raw batch."""
    tuples = list(map(structs.astuple, rows))
    return pa.RecordBatch.from_struct_array(pa.array(tuples, pa.struct(raw_schema(kind))))


def batch_of_columns(kind: type[Row], count: int, /, **columns: Any) -> pa.RecordBatch:
    """Return a raw batch. A column is an array, or one value for all rows; by default null."""
    schema, arrays = raw_schema(kind), []
    for name, arrow_type in zip(schema.names, schema.types, strict=True):
        column = columns.get(name)
        if column is None or isinstance(column, int | str):
            column = _constant(column, arrow_type, count.bit_length()).slice(0, count)
        elif isinstance(column, np.ndarray):
            values = column.astype(f"i{arrow_type.byte_width}", copy=False)
            column = pa.Array.from_buffers(arrow_type, count, [None, pa.py_buffer(values)])
        arrays.append(column)
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


@lru_cache(maxsize=64)
def _constant(value: int | str | None, arrow_type: pa.DataType, count_bits: int) -> pa.Array:
    return pa.repeat(pa.scalar(value, arrow_type), 1 << count_bits)


def with_columns(batch: pa.RecordBatch, **columns: Any) -> pa.RecordBatch:
    """Return a raw batch in which some columns are replaced by sequences of values."""
    for name, values in columns.items():
        index = batch.schema.get_field_index(name)
        batch = batch.set_column(index, name, pa.array(values, batch.schema.types[index]))
    return batch


def finished(kind: type[Row], raw: pa.RecordBatch, currencies: Sequence[str]) -> pa.RecordBatch:
    """Convert a raw batch to decimals, timestamps, text and maps."""
    # As in `format_amount`, amounts in a forged currency stay in minor units.
    decimals = [decimals_of(each) if is_currency(each) else 0 for each in currencies]
    factors = 10 ** (ASSET_DECIMALS_MAX - np.array(decimals, np.int64))
    references, metadata = _decoded(raw["memo"]) if "memo" in _columns(kind) else (None, None)
    arrays = []
    for column, array in zip(_columns(kind).values(), raw.columns, strict=True):
        if column is _AMOUNT and array.null_count == len(array):
            arrays.append(pa.nulls(len(array), DECIMAL))
        elif column is _AMOUNT:
            arrays.append(_amounts(array, factors[raw["currency"].to_numpy()]))
        elif column is _CURRENCY:
            codes = pa.array(map(currency_code, currencies), pa.string()).dictionary_encode()
            indexes = codes.indices.cast(pa.int16()).take(array)
            arrays.append(pa.DictionaryArray.from_arrays(indexes, codes.dictionary, safe=False))
        elif column is _REFERENCE:
            arrays.append(references)
        elif column.final is MAP:
            arrays.append(metadata)
        elif column.labels is not None:
            arrays.append(pa.DictionaryArray.from_arrays(array, column.labels, safe=False))
        else:
            arrays.append(array.view(column.final))
    return pa.RecordBatch.from_arrays(arrays, schema=final_schema(kind))


def _decoded(memos: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return the references and the metadata of memos. Equal memos are decoded once."""
    if PAIR_SEPARATOR.encode() not in memos.buffers()[2].to_pybytes():
        offsets, nothing = np.zeros(len(memos) + 1, np.int32), pa.array([], pa.string())
        return memos, pa.MapArray.from_arrays(offsets, nothing, nothing)
    encoded = memos.dictionary_encode()
    distinct = encoded.dictionary.to_pylist()
    references = pa.array(map(reference_of, distinct), pa.string())
    metadata = pa.array(map(metadata_of, distinct), MAP)
    return references.take(encoded.indices), metadata.take(encoded.indices)


def _amounts(minor: pa.Array, factors: NDArray[np.int64]) -> pa.Array:
    if not minor.null_count:
        return _decimals(minor.to_numpy(), factors)
    present = pa.array(np.arange(len(minor)), mask=minor.is_null().to_numpy(zero_copy_only=False))
    return _decimals(minor.fill_null(0).to_numpy(), factors).take(present)


def _decimals(minor: NDArray[np.int64], factors: NDArray[np.int64]) -> pa.Array:
    """Return `minor` times `factors`, which are below 2^30, as 128-bit integers."""
    words = np.empty((len(minor), 2), "<i8")
    words[:, 0] = minor * factors  # the low 64 bits: the overflow wraps
    carry = ((minor & 0xFFFF_FFFF) * factors) >> 32
    words[:, 1] = ((minor >> 32) * factors + carry) >> 32
    return pa.Array.from_buffers(DECIMAL, len(minor), [None, pa.py_buffer(words)])
