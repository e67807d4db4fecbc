"""The transfers in an Arrow stream. Importing this module needs pyarrow, which is optional.

Clients can send any bytes. So this module first checks all lengths and offsets that pyarrow would
trust. Then it checks each value, with the same rules as in JSON.
"""

import struct
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Struct
from numpy.typing import NDArray

from contracts.coordination import Coordination
from contracts.identifiers import ID_PATTERN, has_id_characters
from contracts.limits import ARROW_TRANSFERS_MAX, ID_LENGTH_MAX
from contracts.messages.commands import Caller
from contracts.messages.lists import Texts, texts_in
from contracts.money import DECIMALS
from contracts.references import is_reference
from proxy.answers.problems import BODY_TOO_LARGE, NOT_ARROW, Problem
from proxy.requests.columns import Strings, Transfers

_MESSAGES_MAX: Final = 1_000
"""Batches and dictionaries in a stream. Each takes pyarrow some microseconds, even an empty one."""

_HEAD_BYTES_MAX: Final = 64 * 1_024
"""Size of the schema and of each batch's head, which have a few hundred bytes."""

_DICTIONARY_MAX: Final = 10 * ARROW_TRANSFERS_MAX
"""Values in the dictionaries of all batches of a column."""


class NotArrow(Exception):
    """The body is no stream of transfers. The message says why."""


class ArrowTransfers(Struct, frozen=True):
    """The transfers of a stream."""

    transaction_ids: Any
    """An Arrow array of strings, null for an invalid one."""
    is_valid: NDArray[np.bool_]
    """Whether each transfer is valid."""
    valid: Transfers


def read_transfers(
    body: bytes, coordination: Coordination, caller: Caller | None
) -> ArrowTransfers:
    """Return the transfers in a stream. Raise Problem if it can't be read."""
    try:
        table = _read(body)
        if table.num_rows > ARROW_TRANSFERS_MAX:
            raise Problem(BODY_TOO_LARGE)
        table.validate(full=True)
        checked = pa.table({name: _RULES[name](table[name]) for name in table.column_names})
    except (NotArrow, pa.ArrowException, OSError, UnicodeDecodeError) as error:
        why = str(error).partition("\n")[0]
        raise Problem(NOT_ARROW, f"{NOT_ARROW.detail} The error: {why}.") from None
    return ArrowTransfers(
        transaction_ids=checked["transaction_id"].combine_chunks(),
        is_valid=np.logical_and.reduce(
            [column.is_valid().to_numpy() for column in checked.columns]
        ),
        valid=_columns(checked.drop_null(), coordination, caller),
    )


def _columns(table: Any, coordination: Coordination, caller: Caller | None) -> Transfers:
    both = [table[name].combine_chunks() for name in ("from_account_id", "to_account_id")]
    accounts = pa.concat_arrays(both).dictionary_encode()
    sides = accounts.indices.to_numpy().astype(np.int64)
    currencies = table["currency"].combine_chunks().dictionary_encode()
    return Transfers(
        account_ids=_strings(accounts.dictionary),
        payers=sides[: table.num_rows],
        payees=sides[table.num_rows :],
        amounts_minor=table["amount_minor"].to_numpy(),
        currency_codes=_strings(currencies.dictionary),
        currencies=currencies.indices.to_numpy().astype(np.int64),
        transaction_ids=_texts(table["transaction_id"]),
        references=_strings(table["reference"]) if "reference" in table.column_names else None,
        coordination=coordination,
        caller=caller,
    )


def _strings(column: Any) -> Strings:
    strings: Strings = column.to_numpy(zero_copy_only=False)
    return strings


def _texts(column: Any) -> Texts:
    texts = column.combine_chunks()
    _, offsets, letters = texts.buffers()
    bounds = np.frombuffer(offsets or bytes(4), "<i4")[texts.offset :][: len(texts) + 1]
    return texts_in((letters or b"")[bounds[0] : bounds[-1]], np.diff(bounds))


# --- values ---


def _identifiers(texts: Any) -> Any:
    sizes = pc.min_max(pc.binary_length(texts)).as_py()
    are_sized = sizes["min"] and sizes["max"] <= ID_LENGTH_MAX
    if are_sized and has_id_characters(str(texts.buffers()[2], "latin-1")):
        return True  # nearly always, and found ten times as fast as below
    return pc.match_substring_regex(texts, ID_PATTERN)


def _currencies(texts: Any) -> Any:
    return pc.is_in(texts, value_set=pa.array(DECIMALS, texts.type))


def _references(texts: Any) -> Any:
    different = texts.dictionary_encode()
    known = [text is not None and is_reference(text) for text in different.dictionary.to_pylist()]
    return pa.array(known, pa.bool_()).take(different.indices)


def _checked(is_valid: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a function that makes plain strings of a column, with null for invalid ones."""

    def check(texts: Any) -> Any:
        if isinstance(texts, pa.ChunkedArray):
            texts = texts.combine_chunks()
        if isinstance(texts, pa.DictionaryArray):
            if len(texts.dictionary) > ARROW_TRANSFERS_MAX:
                raise NotArrow("a dictionary has more values than a list may have transfers")
            # Invalid values are gone before the column is expanded, so it can't get large.
            return check(texts.dictionary).take(texts.indices)
        return _valid(texts, is_valid(texts)).cast(pa.string())

    return check


def _references_or_none(texts: Any) -> Any:
    """Return plain strings, empty for null: such a transfer has no reference."""
    return pc.if_else(texts.is_null(), "", _checked(_references)(texts))


def _amounts(column: Any) -> Any:
    return _valid(column, pc.greater(column, 0))


def _valid(column: Any, is_valid: Any) -> Any:
    """Return a column with null for the invalid values."""
    is_whole = is_valid is True or pc.all(is_valid).as_py()
    return column if is_whole else pc.if_else(is_valid, column, None)


_RULES: Final[dict[str, Callable[[Any], Any]]] = {
    "transaction_id": _checked(_identifiers),
    "from_account_id": _checked(_identifiers),
    "to_account_id": _checked(_identifiers),
    "amount_minor": _amounts,
    "currency": _checked(_currencies),
    "reference": _references_or_none,
}
_OPTIONAL: Final = {"reference"}


# --- the stream ---


def _read(body: bytes) -> Any:
    """Return a table whose columns have the right types. Its values are not validated yet."""
    _check_messages(body)
    options = pa.ipc.IpcReadOptions(use_threads=False)
    with pa.ipc.open_stream(body, options=options) as reader:
        _check_schema(reader.schema)
        table = reader.read_all()
    table.validate()
    encoded = [column for column in table.columns if pa.types.is_dictionary(column.type)]
    if any(sum(len(part.dictionary) for part in each.chunks) > _DICTIONARY_MAX for each in encoded):
        raise NotArrow("its dictionaries are too large")
    return table


def _check_schema(schema: Any) -> None:
    names = schema.names
    if len(set(names)) < len(names) or not _RULES.keys() - _OPTIONAL <= set(names) <= _RULES.keys():
        raise NotArrow(f"its columns are {', '.join(names)[:200]}")
    for field in schema:
        kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
        is_text = pa.types.is_string(kind) or pa.types.is_large_string(kind)
        if field.type != pa.int64() if field.name == "amount_minor" else not is_text:
            raise NotArrow(f"the column {field.name} is of type {str(field.type)[:50]}")


def _check_messages(body: bytes) -> None:
    for number, message in enumerate(pa.ipc.MessageReader.open_stream(body)):
        if number >= _MESSAGES_MAX:
            raise NotArrow("it has too many batches")
        if message.metadata.size > _HEAD_BYTES_MAX:
            raise NotArrow("the head of a batch is too large")
        try:
            growth = _growth(message.metadata.to_pybytes())
        except (struct.error, IndexError):
            raise NotArrow("the head of a batch is damaged") from None
        if growth:
            raise NotArrow(f"it {growth}")


_DICTIONARY_BATCH: Final = 2
_RECORD_BATCH: Final = 3


def _growth(head: bytes) -> str:
    """Return what could make a message far larger in memory, empty if nothing does.

    Compressed buffers could expand to any size. After each delta, pyarrow copies the dictionary
    before it. pyarrow can't refuse them, so this reads the FlatBuffers tables `DictionaryBatch` and
    `RecordBatch`. Raise struct.error or IndexError if the head is damaged.
    """
    message = _target(head, 0)
    kind, content = head[_field(head, message, 1)], _target(head, _field(head, message, 2))
    if kind == _DICTIONARY_BATCH:
        is_delta = _field(head, content, 2)
        if is_delta and head[is_delta]:
            return "adds to a dictionary"
        content = _target(head, _field(head, content, 1))
    has_buffers = kind in {_DICTIONARY_BATCH, _RECORD_BATCH}
    return "is compressed" if has_buffers and _field(head, content, 3) else ""


def _field(head: bytes, table: int, number: int) -> int:
    """Return the place of a field of a FlatBuffers table, 0 if it is not there."""
    fields = table - int(struct.unpack_from("<i", head, table)[0])
    (size,) = struct.unpack_from("<H", head, fields)
    if 4 + 2 * number >= size:
        return 0
    (offset,) = struct.unpack_from("<H", head, fields + 4 + 2 * number)
    return table + int(offset) if offset else 0


def _target(head: bytes, place: int) -> int:
    return place + int(struct.unpack_from("<I", head, place)[0])
