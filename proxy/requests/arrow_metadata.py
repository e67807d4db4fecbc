"""The columns `metadata.<key>` of an Arrow batch. A null or empty cell means no pair."""

import re
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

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

_UNSAFE: Final = "[" + re.sub(r"\\u(.{4})", r"\\x{\1}", UNSAFE_CHARACTERS) + "]"
"""In the syntax of RE2. Valid UTF-8 has no surrogates."""


def check_names(names: Sequence[str]) -> None:
    """Raise InvalidArrowError unless these are valid names for a stream's metadata columns."""
    if len(names) > ARROW_METADATA_COLUMNS_MAX:
        raise InvalidArrowError(f"it has more than {ARROW_METADATA_COLUMNS_MAX} metadata columns")
    for name in names:
        if not is_identifier(name.removeprefix(PREFIX)):
            raise InvalidArrowError(f"the key of the column {name[:80]} is not {ID_SYNTAX}")


class MetadataColumns:
    """Validated columns. Dictionaries are decoded only by `memos`, and only for valid rows."""

    def __init__(self, columns: dict[str, Any], body_bytes: int) -> None:
        """Take at least one string or dictionary array by name. Raise InvalidArrowError."""
        self._columns = {name.removeprefix(PREFIX): columns[name] for name in sorted(columns)}
        count = len(next(iter(columns.values())))
        self.sizes = np.zeros(count, np.int64)
        """For each row, the bytes of its keys and values."""
        pairs, is_unsafe = np.zeros(count, np.int64), np.zeros(count, np.bool_)
        for key, column in self._columns.items():
            texts = column.dictionary if isinstance(column, pa.DictionaryArray) else column
            lengths = pc.binary_length(texts)
            body_bytes -= pc.sum(lengths, min_count=0).as_py()
            if body_bytes < 0:
                raise InvalidArrowError("its metadata columns overlap")
            sizes = _per_row(column, lengths.cast(pa.int64()), 0)
            pairs += sizes > 0
            self.sizes += sizes + len(key) * (sizes > 0)
            is_unsafe |= _per_row(column, pc.match_substring_regex(texts, _UNSAFE), default=False)
        self.is_valid: NDArray[np.bool_] = (
            ~is_unsafe & (pairs <= METADATA_PAIRS_MAX) & (self.sizes <= METADATA_BYTES_MAX)
        )

    def memos(self, references: Strings | None, is_valid: NDArray[np.bool_]) -> Strings:
        """Return the memos of the valid rows, given their references."""
        parts = [] if references is None else [pa.array(references, pa.string())]
        for key, column in self._columns.items():
            values = column.filter(is_valid)
            if isinstance(values, pa.DictionaryArray):
                values = values.dictionary.take(values.indices)
            values = values.cast(pa.string())
            pair = pc.binary_join_element_wise(memo_of("", {key: ""}), values, "")
            parts.append(pc.if_else(pc.equal(values, ""), "", pair).fill_null(""))
        memos: Strings = pc.binary_join_element_wise(*parts, "").to_numpy(zero_copy_only=False)
        return memos


def _per_row(column: Any, of_texts: Any, default: object) -> Any:
    """Return a property of a column's texts for each row, with a default for null."""
    if isinstance(column, pa.DictionaryArray):
        of_texts = of_texts.take(column.indices)
    return of_texts.fill_null(default).to_numpy(zero_copy_only=False)
