"""Parse a batch of transfers from an Arrow stream. Requires the optional pyarrow package.

The input is untrusted, and memory and CPU time must stay proportional to its size. So the message
headers are checked first, then all lengths and offsets that pyarrow would trust, and finally each
value, by the same rules as in JSON. Dictionaries may expand the valid rows only so far.
"""

from collections.abc import Callable
from functools import partial
from itertools import groupby
from typing import Final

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

_ID_COLUMNS: Final = ("transaction_id", "from_account_id", "to_account_id")
_REQUIRED_COLUMNS: Final = frozenset({*_ID_COLUMNS, "amount_minor", "currency"})
_KNOWN_COLUMNS: Final = _REQUIRED_COLUMNS | {"reference"}
"""A stream may also have metadata columns, whose names begin with `PREFIX`."""


class ArrowTransfers(Struct, frozen=True):
    """A parsed Arrow batch."""

    transaction_ids: pa.StringArray
    """One id per row; null where the id is invalid."""
    is_valid: NDArray[np.bool_]
    """Whether each transfer is valid."""
    valid: Transfers


class _Rows(Struct, frozen=True):
    """All rows of a stream, with their values checked."""

    required: pa.Table
    """The required columns without dictionaries; null where a value is invalid."""
    references: Strings | None
    metadata: MetadataColumns | None
    is_valid: NDArray[np.bool_]


def read_transfers(
    body: bytes,
    coordination: Coordination,
    caller: Caller | None,
    lookup: CurrencyLookup = iso_currency,
) -> ArrowTransfers:
    """Return the transfers in a stream. Raise Problem if it is malformed or too large."""
    try:
        table = _read_table(body)
        columns = {name: _combined(table[name]) for name in table.column_names}
        rows = _checked_rows(columns, lookup, len(body))
    except (InvalidArrowError, pa.ArrowException, OSError, UnicodeDecodeError) as error:
        cause = str(error).partition("\n")[0]
        raise Problem(INVALID_ARROW, f"{INVALID_ARROW.detail} Cause: {cause}.") from None
    _check_expansion(columns, rows, len(body))
    return ArrowTransfers(
        transaction_ids=rows.required["transaction_id"].combine_chunks(),
        is_valid=rows.is_valid,
        valid=_valid_transfers(rows, coordination, caller, lookup),
    )


# --- 1. the stream's structure ---


def _read_table(body: bytes) -> pa.Table:
    """Return a table with a validated schema. Its values are not validated yet."""
    check_messages(body)
    options = pa.ipc.IpcReadOptions(use_threads=False)
    with pa.ipc.open_stream(body, options=options) as reader:
        _check_column_names(reader.schema.names)
        for field in reader.schema:
            _check_column_type(field)
        table = reader.read_all()
    table.validate()
    if table.num_rows > ARROW_TRANSFERS_MAX:
        raise Problem(BODY_TOO_LARGE)
    return table


def _check_column_names(names: list[str]) -> None:
    metadata_names = [name for name in names if name.startswith(PREFIX)]
    check_names(metadata_names)
    distinct = set(names)
    has_duplicates = len(distinct) < len(names)
    missing = _REQUIRED_COLUMNS - distinct
    unknown = distinct.difference(_KNOWN_COLUMNS, metadata_names)
    if has_duplicates or missing or unknown:
        raise InvalidArrowError(f"its columns are {', '.join(names)[:200]}")


def _check_column_type(field: pa.Field) -> None:
    if field.name == "amount_minor":
        is_allowed = field.type == pa.int64()
    elif pa.types.is_dictionary(field.type):
        is_allowed = _is_text(field.type.value_type)
    else:
        is_allowed = _is_text(field.type)
    if not is_allowed:
        raise InvalidArrowError(f"the column {field.name} is of type {str(field.type)[:50]}")


def _is_text(arrow_type: pa.DataType) -> bool:
    return arrow_type in (pa.string(), pa.large_string())


def _combined(column: pa.ChunkedArray) -> pa.Array:
    """Validate the chunks of a column, and return them as one array."""
    if pa.types.is_dictionary(column.type):
        return _combined_dictionaries(column)
    column.validate(full=True)
    return column.combine_chunks()


def _combined_dictionaries(column: pa.ChunkedArray) -> pa.DictionaryArray:
    """Concatenate the dictionaries of a column, and shift the indices to match.

    pyarrow would validate and unify a dictionary once for every chunk that uses it.
    """
    dictionaries = [pa.array([], column.type.value_type)]
    shifted_indices = [pa.array([], pa.int64())]
    value_count = 0
    for _, chunks in groupby(column.chunks, _dictionary_identity):
        run = _combined_run(list(chunks))
        shift = pa.scalar(value_count, pa.int64())
        shifted_indices.append(pc.add(run.indices.cast(pa.int64()), shift))
        dictionaries.append(run.dictionary)
        value_count += len(run.dictionary)
    values = pa.concat_arrays(dictionaries)
    indices = pa.concat_arrays(shifted_indices)
    if len(values) > len(indices):  # values that no row uses are not worth checking
        used = indices.dictionary_encode()
        values = values.take(used.dictionary)
        indices = used.indices
    return pa.DictionaryArray.from_arrays(indices, values)


def _combined_run(chunks: list[pa.DictionaryArray]) -> pa.DictionaryArray:
    """Validate chunks that share a dictionary, and return them as one array."""
    indices = pa.chunked_array([chunk.indices for chunk in chunks])
    indices.validate(full=True)
    run = pa.DictionaryArray.from_arrays(indices.combine_chunks(), chunks[0].dictionary)
    run.validate(full=True)
    return run


def _dictionary_identity(chunk: pa.DictionaryArray) -> tuple[int, list[int]]:
    """Return a key that is the same for the chunks that share a dictionary in memory."""
    dictionary = chunk.dictionary
    return len(dictionary), [buffer.address for buffer in dictionary.buffers() if buffer]


# --- 2. the values ---


def _checked_rows(columns: dict[str, pa.Array], lookup: CurrencyLookup, body_bytes: int) -> _Rows:
    """Find the rows whose values are all valid. Raise InvalidArrowError."""
    required = {name: _decoded(columns[name], _valid_ids) for name in _ID_COLUMNS}
    required["amount_minor"] = _valid_amounts(columns["amount_minor"])
    required["currency"] = _decoded(columns["currency"], partial(_valid_currencies, lookup))
    table = pa.table(required)
    masks = [column.is_valid().to_numpy() for column in table.columns]

    references = None
    if "reference" in columns:
        references, has_valid_reference = _references(columns["reference"])
        masks.append(has_valid_reference)

    metadata = None
    metadata_columns = {name: each for name, each in columns.items() if name.startswith(PREFIX)}
    if metadata_columns:
        metadata = MetadataColumns(metadata_columns, body_bytes)
        masks.append(metadata.is_valid)

    return _Rows(table, references, metadata, is_valid=np.logical_and.reduce(masks))


def _decoded(texts: pa.Array, keep_valid: Callable[[pa.Array], pa.Array]) -> pa.StringArray:
    """Return a column as plain strings. `keep_valid` replaces invalid values by null."""
    if isinstance(texts, pa.DictionaryArray):
        # Null out invalid values before decoding the dictionary, to bound the result's size.
        values = keep_valid(texts.dictionary).cast(pa.string())
        return values.take(texts.indices)
    return keep_valid(texts).cast(pa.string())


def _valid_ids(texts: pa.Array) -> pa.Array:
    if _are_certainly_ids(texts):
        return texts
    is_short = pc.less_equal(pc.binary_length(texts), ID_LENGTH_MAX)
    return _null_unless(pc.and_(is_short, pc.match_substring_regex(texts, ID_PATTERN)), texts)


def _are_certainly_ids(texts: pa.Array) -> bool:
    """Check a whole column at once, which is ten times as fast as a regex for each value."""
    lengths = pc.min_max(pc.binary_length(texts)).as_py()
    if not lengths["min"]:  # None if the column has no values
        return False
    if lengths["max"] > ID_LENGTH_MAX:
        return False
    _, _, data = texts.buffers()
    joined = str(data, "latin-1")
    if "." in joined and pc.any(pc.starts_with(texts, ".")).as_py():  # it may have only dots
        return False
    return has_id_characters(joined)


def _valid_amounts(amounts_minor: pa.Array) -> pa.Array:
    return _null_unless(pc.greater(amounts_minor, 0), amounts_minor)


def _valid_currencies(lookup: CurrencyLookup, codes: pa.Array) -> pa.Array:
    distinct = codes.unique().drop_null().to_pylist()
    known = pa.array([code for code in distinct if lookup(code)], codes.type)
    return _null_unless(pc.is_in(codes, value_set=known), codes)


def _null_unless(is_valid: pa.BooleanArray, column: pa.Array) -> pa.Array:
    if pc.all(is_valid).as_py():
        return column
    return pc.if_else(is_valid, column, None)


def _references(texts: pa.Array) -> tuple[Strings, NDArray[np.bool_]]:
    """Return each row's reference (empty for null), and whether it is valid.

    Dictionary-encoded rows with the same reference share one `str`, because such a row may take one
    byte of the body and stand for 560.
    """
    if isinstance(texts, pa.DictionaryArray):
        values = _strings(texts.dictionary.fill_null(""))
        index_of_null = len(values)
        values = np.append(values, np.array([""], object))
        indices = texts.indices.cast(pa.int64()).fill_null(index_of_null).to_numpy()
    else:
        values = _strings(texts.fill_null(""))
        indices = np.arange(len(texts))
    references = values[indices]
    if are_references(values.tolist()):
        return references, np.ones(len(references), np.bool_)
    is_valid_value = np.array([is_reference(value) for value in values])
    return references, is_valid_value[indices]


def _check_expansion(columns: dict[str, pa.Array], rows: _Rows, body_bytes: int) -> None:
    """Raise Problem if the strings that the valid rows take from dictionaries are too large.

    All metadata counts, because every row repeats the keys of the header.
    """
    decoded_bytes = 0
    for name, column in columns.items():
        if name in _KNOWN_COLUMNS and isinstance(column, pa.DictionaryArray):
            sizes = pc.binary_length(column.dictionary).take(column.indices)
            decoded_bytes += pc.sum(sizes.filter(rows.is_valid), min_count=0).as_py()
    if rows.metadata is not None:
        decoded_bytes += int(rows.metadata.sizes[rows.is_valid].sum())
    if decoded_bytes > ARROW_EXPANSION_MAX * body_bytes:
        raise Problem(
            BODY_TOO_LARGE,
            f"The dictionaries of this Arrow stream decode to {decoded_bytes:,} bytes, more than"
            f" {ARROW_EXPANSION_MAX} times its size. Nothing was done. Send the columns with long"
            " values as plain strings, in smaller batches if necessary.",
        )


# --- 3. the valid rows as transfers ---


def _valid_transfers(
    rows: _Rows, coordination: Coordination, caller: Caller | None, lookup: CurrencyLookup
) -> Transfers:
    memos = _valid_memos(rows)
    table = rows.required
    if not rows.is_valid.all():
        table = table.filter(rows.is_valid)
    payer_ids = table["from_account_id"].combine_chunks()
    payee_ids = table["to_account_id"].combine_chunks()
    accounts = pa.concat_arrays([payer_ids, payee_ids]).dictionary_encode()
    account_indices = accounts.indices.to_numpy().astype(np.int64)
    codes = table["currency"].combine_chunks().dictionary_encode()
    currencies = [lookup(code) for code in codes.dictionary.to_pylist()]
    return Transfers(
        account_ids=_strings(accounts.dictionary),
        payers=account_indices[: table.num_rows],
        payees=account_indices[table.num_rows :],
        amounts_minor=table["amount_minor"].to_numpy(),
        currency_codes=np.array(currencies, object),
        currencies=codes.indices.to_numpy().astype(np.int64),
        transaction_ids=_texts(table["transaction_id"].combine_chunks()),
        memos=memos,
        coordination=coordination,
        caller=caller,
    )


def _valid_memos(rows: _Rows) -> Strings | None:
    references = rows.references
    if references is not None and not rows.is_valid.all():
        references = references[rows.is_valid]
    if rows.metadata is None:
        return references
    return rows.metadata.memos(references, rows.is_valid)


def _strings(column: pa.Array) -> Strings:
    strings: Strings = column.to_numpy(zero_copy_only=False)
    return strings


def _texts(column: pa.StringArray) -> Texts:
    """Convert a column from its buffers, without a Python object per row."""
    if len(column) == 0:  # it may have no buffers
        return texts_in(b"", np.empty(0, np.int32))
    _, offset_buffer, data = column.buffers()
    all_offsets = np.frombuffer(offset_buffer, "<i4")
    offsets = all_offsets[column.offset : column.offset + len(column) + 1]
    return texts_in(data[offsets[0] : offsets[-1]], np.diff(offsets))
