"""The columns `metadata.<key>` of an Arrow batch. A null or empty cell means no pair.

A column holds plain strings, or is dictionary-encoded: it stores its strings once, and for each row
an index. A few bytes can then stand for a long string in every row, so validation looks only at the
stored strings, and only the valid rows are ever decoded.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from contracts.arrays import Mask, Numbers
from contracts.identifiers import ID_SYNTAX, is_identifier
from contracts.limits import (
    ARROW_METADATA_COLUMNS_MAX,
    METADATA_BYTES_MAX,
    METADATA_PAIRS_MAX,
)
from contracts.memos import memo_of
from contracts.references import UNSAFE_CHARACTERS
from proxy.requests.arrow_messages import InvalidArrowError
from proxy.requests.columns import Strings

PREFIX: Final = "metadata."

_UNSAFE_IN_RE2: Final = re.sub(r"\\u(.{4})", r"\\x{\1}", UNSAFE_CHARACTERS)
r"""pyarrow's regex engine is RE2, which writes Python's `\u2028` as `\x{2028}`."""

_UNSAFE_PATTERN: Final = f"[{_UNSAFE_IN_RE2}]"
"""Matches a character that no value may have. It omits surrogates, as valid UTF-8 has none."""


def check_names(names: Sequence[str]) -> None:
    """Raise InvalidArrowError unless these are valid names for a stream's metadata columns."""
    if len(names) > ARROW_METADATA_COLUMNS_MAX:
        raise InvalidArrowError(f"it has more than {ARROW_METADATA_COLUMNS_MAX} metadata columns")
    for name in names:
        if not is_identifier(name.removeprefix(PREFIX)):
            raise InvalidArrowError(f"the key of the column {name[:80]} is not {ID_SYNTAX}")


class MetadataColumns:
    """The metadata columns of one stream, and which of its rows have valid metadata."""

    def __init__(self, columns: dict[str, pa.Array], body_bytes: int) -> None:
        """Check at least one column, by name. Raise InvalidArrowError if the columns overlap.

        `body_bytes` is the size of the whole stream.
        """
        self._columns = {name.removeprefix(PREFIX): columns[name] for name in sorted(columns)}
        """By key, in the order in which a memo has its pairs."""
        any_column = next(iter(columns.values()))
        row_count = len(any_column)

        # Add each column's cell to the totals of its row.
        sizes = np.zeros(row_count, np.int64)
        pair_counts = np.zeros(row_count, np.int64)
        is_unsafe = np.zeros(row_count, np.bool_)
        stored_bytes = 0
        for key, column in self._columns.items():
            stored = _stored_strings(column)
            stored_lengths = pc.binary_length(stored)
            stored_bytes += pc.sum(stored_lengths, min_count=0).as_py()
            if stored_bytes > body_bytes:
                # Several columns point at the same bytes, which would be scanned once for each.
                raise InvalidArrowError("its metadata columns overlap")

            value_sizes = _per_row(column, stored_lengths.cast(pa.int64()), for_null=0)
            has_pair = value_sizes > 0
            pair_counts += has_pair  # adds 1 to each row that has a pair
            sizes += value_sizes + np.where(has_pair, len(key), 0)
            is_stored_unsafe = pc.match_substring_regex(stored, _UNSAFE_PATTERN)
            is_unsafe |= _per_row(column, is_stored_unsafe, for_null=False)

        is_within_limits = (pair_counts <= METADATA_PAIRS_MAX) & (sizes <= METADATA_BYTES_MAX)
        self.is_valid: Mask = is_within_limits & ~is_unsafe
        """For each row, whether its metadata is valid."""
        self.sizes: Numbers = sizes
        """For each row, the bytes of its keys and values."""

    def memos(self, references: Strings | None, is_valid: Mask) -> Strings:
        """Return the memo of each valid row: its reference, followed by its pairs.

        `is_valid` has an entry for every row of the stream, and `references` only for the valid
        rows. `references` is None if the stream has no such column.
        """
        parts = []
        if references is not None:
            parts.append(pa.array(references, pa.string()))
        for key, column in self._columns.items():
            values = _decoded(column.filter(is_valid))
            parts.append(_encoded_pairs(key, values))
        memos: Strings = _concatenated(*parts).to_numpy(zero_copy_only=False)
        return memos


def _stored_strings(column: pa.Array) -> pa.Array:
    """Return a column's dictionary if it has one, and otherwise the column itself."""
    if isinstance(column, pa.DictionaryArray):
        return column.dictionary
    return column


def _per_row(column: pa.Array, of_stored: pa.Array, *, for_null: object) -> NDArray[Any]:
    """Return a value for each row of a column, given one for each of its `_stored_strings`.

    >>> column = pa.array(["gift", None, "gift"]).dictionary_encode()
    >>> _per_row(column, pa.array([4]), for_null=0).tolist()
    [4, 0, 4]
    """
    of_rows = of_stored
    if isinstance(column, pa.DictionaryArray):
        of_rows = of_stored.take(column.indices)
    values: NDArray[Any] = of_rows.fill_null(for_null).to_numpy(zero_copy_only=False)
    return values


def _decoded(column: pa.Array) -> pa.StringArray:
    """Return a column as plain strings."""
    if isinstance(column, pa.DictionaryArray):
        column = column.dictionary.take(column.indices)
    return column.cast(pa.string())


def _encoded_pairs(key: str, values: pa.StringArray) -> pa.StringArray:
    r"""Return what one column adds to each row's memo, with the separators of `contracts.memos`.

    >>> _encoded_pairs("type", pa.array(["gift", "", None])).to_pylist()
    ['\x1etype\x1fgift', '', '']
    """
    before_value = memo_of("", {key: ""})  # the key between its two separators
    pairs = _concatenated(before_value, values)
    is_empty = pc.equal(values, "")
    return pc.if_else(is_empty, "", pairs).fill_null("")


def _concatenated(*parts: pa.StringArray | str) -> pa.StringArray:
    """Concatenate strings row by row. A `str` is the same in every row."""
    separator = ""
    return pc.binary_join_element_wise(*parts, separator)
