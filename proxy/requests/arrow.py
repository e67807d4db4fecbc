"""Parse a batch of transfers from an Arrow stream. Requires the optional pyarrow package.

The input is untrusted, and memory and CPU time must stay proportional to its size. So the message
headers are checked first, then all lengths and offsets that pyarrow would trust, and finally each
value, by the same rules as in JSON. Dictionaries may expand the valid rows only so far.
"""

from collections.abc import Callable
from functools import partial
from itertools import groupby
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Struct
from numpy.typing import NDArray

from contracts.coordination import Coordination
from contracts.identifiers import ID_PATTERN, has_id_characters
from contracts.limits import ARROW_EXPANSION_MAX, ARROW_TRANSFERS_MAX, ID_LENGTH_MAX
from contracts.messages.batches import Texts, texts_in
from contracts.messages.commands import Caller
from contracts.money import CurrencyLookup, iso_currency
from contracts.references import are_references, is_reference
from proxy.problems import BODY_TOO_LARGE, INVALID_ARROW, Problem
from proxy.requests.arrow_messages import InvalidArrowError, check_messages
from proxy.requests.arrow_metadata import PREFIX, MetadataColumns, check_names
from proxy.requests.columns import Strings, Transfers


class ArrowTransfers(Struct, frozen=True):
    """A parsed Arrow batch."""

    transaction_ids: Any
    """An Arrow string array with one id per row; null where the id is invalid."""
    is_valid: NDArray[np.bool_]
    """Whether each transfer is valid."""
    valid: Transfers


def read_transfers(
    body: bytes,
    coordination: Coordination,
    caller: Caller | None,
    lookup: CurrencyLookup = iso_currency,
) -> ArrowTransfers:
    """Return the transfers in a stream. Raise Problem if it is malformed or too large."""
    try:
        table = _read(body)
        columns = {name: _combined(table[name]) for name in table.column_names}
        rules = {**_RULES, "currency": _checked(partial(_currencies, lookup))}
        checked = pa.table({name: rule(columns[name]) for name, rule in rules.items()})
        masks = [column.is_valid().to_numpy() for column in checked.columns]
        references = None
        if "reference" in columns:
            references, mask = _references(columns["reference"])
            masks.append(mask)
        labels = {name: columns.pop(name) for name in [*columns] if name.startswith(PREFIX)}
        metadata = MetadataColumns(labels, len(body)) if labels else None
        if metadata is not None:
            masks.append(metadata.is_valid)
    except (InvalidArrowError, pa.ArrowException, OSError, UnicodeDecodeError) as error:
        why = str(error).partition("\n")[0]
        raise Problem(INVALID_ARROW, f"{INVALID_ARROW.detail} Cause: {why}.") from None
    is_valid = np.logical_and.reduce(masks)
    _check_expansion(columns, metadata, is_valid, len(body))
    valid = checked
    if not is_valid.all():
        valid = checked.filter(is_valid)
        references = None if references is None else references[is_valid]
    memos = references if metadata is None else metadata.memos(references, is_valid)
    return ArrowTransfers(
        transaction_ids=checked["transaction_id"].combine_chunks(),
        is_valid=is_valid,
        valid=_columns(valid, memos, coordination, caller, lookup),
    )


def _check_expansion(
    columns: dict[str, Any],
    metadata: MetadataColumns | None,
    is_valid: NDArray[np.bool_],
    body_bytes: int,
) -> None:
    """Raise Problem if the strings that the valid rows take from dictionaries are too large.

    All metadata counts, because every row repeats the keys of the header.
    """
    decoded_bytes = sum(
        pc.sum(
            pc.binary_length(column.dictionary).take(column.indices).filter(is_valid), min_count=0
        ).as_py()
        for column in columns.values()
        if isinstance(column, pa.DictionaryArray)
    )
    if metadata is not None:
        decoded_bytes += int(metadata.sizes[is_valid].sum())
    if decoded_bytes > ARROW_EXPANSION_MAX * body_bytes:
        raise Problem(
            BODY_TOO_LARGE,
            f"The dictionaries of this Arrow stream decode to {decoded_bytes:,} bytes, more than"
            f" {ARROW_EXPANSION_MAX} times its size. Nothing was done. Send the columns with long"
            " values as plain strings, in smaller batches if necessary.",
        )


def _columns(
    table: Any,
    memos: Strings | None,
    coordination: Coordination,
    caller: Caller | None,
    lookup: CurrencyLookup,
) -> Transfers:
    both = [table[name].combine_chunks() for name in ("from_account_id", "to_account_id")]
    accounts = pa.concat_arrays(both).dictionary_encode()
    numbers = accounts.indices.to_numpy().astype(np.int64)
    currencies = table["currency"].combine_chunks().dictionary_encode()
    return Transfers(
        account_ids=_strings(accounts.dictionary),
        payers=numbers[: table.num_rows],
        payees=numbers[table.num_rows :],
        amounts_minor=table["amount_minor"].to_numpy(),
        currency_codes=np.array([*map(lookup, currencies.dictionary.to_pylist())], object),
        currencies=currencies.indices.to_numpy().astype(np.int64),
        transaction_ids=_texts(table["transaction_id"]),
        memos=memos,
        coordination=coordination,
        caller=caller,
    )


def _strings(column: Any) -> Strings:
    strings: Strings = column.to_numpy(zero_copy_only=False)
    return strings


def _texts(column: Any) -> Texts:
    texts = column.combine_chunks()
    _, offsets, data = texts.buffers()
    bounds = np.frombuffer(offsets or bytes(4), "<i4")[texts.offset :][: len(texts) + 1]
    return texts_in((data or b"")[bounds[0] : bounds[-1]], np.diff(bounds))


# --- values ---


def _identifiers(texts: Any) -> Any:
    sizes = pc.min_max(pc.binary_length(texts)).as_py()
    are_sized = sizes["min"] and sizes["max"] <= ID_LENGTH_MAX
    if are_sized and has_id_characters(str(texts.buffers()[2], "latin-1")):
        return True  # the common case, ten times as fast as the regex below
    return pc.match_substring_regex(texts, ID_PATTERN)


def _currencies(lookup: CurrencyLookup, texts: Any) -> Any:
    known = [*filter(lookup, texts.unique().drop_null().to_pylist())]
    return pc.is_in(texts, value_set=pa.array(known, texts.type))


def _references(texts: Any) -> tuple[Strings, NDArray[np.bool_]]:
    """Return each row's reference (empty for null), and whether it is valid.

    Dictionary-encoded rows with the same reference share one `str`, because such a row may take one
    byte of the body and stand for 560.
    """
    if isinstance(texts, pa.DictionaryArray):
        distinct = np.append(_strings(texts.dictionary.fill_null("")), np.array([""], object))
        indices = texts.indices.cast(pa.int64()).fill_null(len(distinct) - 1).to_numpy()
    else:
        distinct, indices = _strings(texts.fill_null("")), np.arange(len(texts))
    if are_references(distinct.tolist()):
        return distinct[indices], np.ones(len(indices), np.bool_)
    return distinct[indices], np.array([*map(is_reference, distinct)])[indices]


def _checked(is_valid: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a function that converts a column to plain strings, with null for invalid values."""

    def check(texts: Any) -> Any:
        if isinstance(texts, pa.DictionaryArray):
            # Null out invalid values before decoding the dictionary, to bound the result's size.
            return check(texts.dictionary).take(texts.indices)
        return _valid(texts, is_valid(texts)).cast(pa.string())

    return check


def _amounts(column: Any) -> Any:
    return _valid(column, pc.greater(column, 0))


def _valid(column: Any, is_valid: Any) -> Any:
    """Return the column with its invalid values replaced by null."""
    is_whole = is_valid is True or pc.all(is_valid).as_py()
    return column if is_whole else pc.if_else(is_valid, column, None)


_RULES: Final[dict[str, Callable[[Any], Any]]] = {
    "transaction_id": _checked(_identifiers),
    "from_account_id": _checked(_identifiers),
    "to_account_id": _checked(_identifiers),
    "amount_minor": _amounts,
}
_REQUIRED: Final = {*_RULES, "currency"}
_COLUMNS: Final = {*_REQUIRED, "reference"}


# --- the stream ---


def _read(body: bytes) -> Any:
    """Return a table with a validated schema. Its values are not validated yet."""
    check_messages(body)
    options = pa.ipc.IpcReadOptions(use_threads=False)
    with pa.ipc.open_stream(body, options=options) as reader:
        _check_schema(reader.schema)
        table = reader.read_all()
    table.validate()
    if table.num_rows > ARROW_TRANSFERS_MAX:
        raise Problem(BODY_TOO_LARGE)
    return table


def _check_schema(schema: Any) -> None:
    names = schema.names
    labels = [name for name in names if name.startswith(PREFIX)]
    check_names(labels)
    if len(set(names)) < len(names) or not _REQUIRED <= set(names) - set(labels) <= _COLUMNS:
        raise InvalidArrowError(f"its columns are {', '.join(names)[:200]}")
    for field in schema:
        kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
        is_text = pa.types.is_string(kind) or pa.types.is_large_string(kind)
        if field.type != pa.int64() if field.name == "amount_minor" else not is_text:
            raise InvalidArrowError(f"the column {field.name} is of type {str(field.type)[:50]}")


def _combined(column: Any) -> Any:
    """Validate the chunks of a column, and return them as one array."""
    if not pa.types.is_dictionary(column.type):
        column.validate(full=True)
        return column.combine_chunks()
    # pyarrow would validate and unify a dictionary once for every batch that uses it.
    kind = column.type
    dictionaries, indices, offset = [pa.array([], kind.value_type)], [pa.array([], pa.int64())], 0
    for _, group in groupby(column.chunks, _dictionary_identity):
        chunks = list(group)
        own = pa.chunked_array([chunk.indices for chunk in chunks])
        own.validate(full=True)
        run = pa.DictionaryArray.from_arrays(own.combine_chunks(), chunks[0].dictionary)
        run.validate(full=True)
        dictionaries.append(run.dictionary)
        indices.append(pc.add(run.indices.cast(pa.int64()), pa.scalar(offset, pa.int64())))
        offset += len(run.dictionary)
    values, rows = pa.concat_arrays(dictionaries), pa.concat_arrays(indices)
    if len(values) > len(rows):  # values that no row uses are not worth checking
        used = rows.dictionary_encode()
        values, rows = values.take(used.dictionary), used.indices
    return pa.DictionaryArray.from_arrays(rows, values)


def _dictionary_identity(chunk: Any) -> tuple[int, list[int]]:
    """Return a key that is the same for the batches that share a dictionary in memory."""
    dictionary = chunk.dictionary
    return len(dictionary), [buffer.address for buffer in dictionary.buffers() if buffer]
