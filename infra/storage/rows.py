"""Serialisation of rows in small groups.

A group is MessagePack: either a list of rows, or a table of consecutive rows that share a
timestamp. Tables are much faster to write, because no Python object is created per row.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import count, islice, repeat
from typing import Any, Final, NamedTuple, TypeVar

import numpy as np
from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder
from numpy.typing import NDArray

GROUP_ROWS: Final = 32
_TABLE_ROWS: Final = 8 * GROUP_ROWS
"""Rows per table group. Reading one takes as long as reading a list of GROUP_ROWS rows."""
_LONG_BYTES: Final = 128
"""Most rows are shorter, because they have short ids and references."""


class Row(Struct, frozen=True, array_like=True, gc=False):
    """The leading fields of every row. Each kind of row is a subclass with an integer tag."""

    sequence: int
    at_ms: int
    """Unix ms. Never decreases from one row to the next."""


StoredRow = tuple[Any, ...]
"""A row as read from a file: (tag, sequence, at_ms, *other fields)."""


class RowGroup(NamedTuple):
    """An encoded group of rows, with the sequences and the timestamp that index it."""

    first_sequence: int
    first_ms: int
    last_sequence: int
    data: bytes


class _Encoded(Struct, frozen=True):
    """The wire format of a slice of a table."""

    tag: int
    first_sequence: int
    at_ms: int
    types: str
    """Comma-separated NumPy type strings of the remaining fields."""
    fields: bytes


_R = TypeVar("_R", bound=Row)
_ENCODER: Final = Encoder()
_GROUP: Final = Decoder(list[StoredRow] | _Encoded)
_type = lru_cache(np.dtype)


@lru_cache
def _types_of(fields: np.dtype[Any]) -> str:
    return ",".join(field[1] for field in fields.descr)


class Table(Sequence[StoredRow]):
    """Rows of one kind with consecutive sequences and the same timestamp."""

    def __init__(self, tag: int, first_sequence: int, at_ms: int, fields: NDArray[Any]) -> None:
        """`fields` is a structured array of the fields after `at_ms`. Strings are UTF-8."""
        self._tag = tag
        self._first_sequence = first_sequence
        self._at_ms = at_ms
        self._fields = fields

    @classmethod
    def of(
        cls, tag: int, first_sequence: int, at_ms: int, columns: Sequence[NDArray[Any]]
    ) -> "Table":
        """Build a table from the columns after `at_ms`."""
        columns = [*map(_narrowed, columns)]
        types = ",".join(column.dtype.str for column in columns)
        fields: NDArray[Any] = np.empty(len(columns[0]), _type(types))
        for name, column in zip(fields.dtype.names or (), columns, strict=True):
            fields[name] = column
        return cls(tag, first_sequence, at_ms, fields)

    def __len__(self) -> int:
        return len(self._fields)

    def __getitem__(self, index: int) -> StoredRow:  # type: ignore[override]  # no slicing
        fields = map(_decoded, self._fields[index].item())
        return self._tag, self._first_sequence + index, self._at_ms, *fields

    def rows(self, kind: Callable[..., _R]) -> Iterator[_R]:
        """Yield all rows as instances of `kind`, five times as fast as indexing them one by one."""
        columns = (self._fields[name] for name in self._fields.dtype.names or ())
        fields = (
            map(bytes.decode, column.tolist()) if column.dtype.kind == "S" else column.tolist()
            for column in columns
        )
        return map(kind, count(self._first_sequence), repeat(self._at_ms), *fields)

    def groups(self, start: int, end: int) -> Iterator[RowGroup]:
        """Yield the rows with indexes in [start, end) as encoded groups."""
        for at in range(start, end, _TABLE_ROWS):
            chunk, first = self._fields[at : min(at + _TABLE_ROWS, end)], self._first_sequence + at
            if chunk.itemsize > _LONG_BYTES:  # one long string must not widen every group
                columns = [chunk[name] for name in chunk.dtype.names or ()]
                chunk = Table.of(self._tag, first, self._at_ms, columns)._fields
            encoded = _Encoded(
                self._tag, first, self._at_ms, _types_of(chunk.dtype), chunk.tobytes()
            )
            yield RowGroup(first, self._at_ms, first + len(chunk) - 1, _ENCODER.encode(encoded))


def _narrowed(column: NDArray[Any]) -> NDArray[Any]:
    """Convert a column to the narrowest type that fits all its values."""
    if column.dtype.kind == "i":
        return column.astype(np.min_scalar_type(min(column.min(), ~column.max())))
    return column.astype(f"S{np.strings.str_len(column).max(initial=1)}")


def _decoded(field: Any) -> Any:
    return field.decode() if isinstance(field, bytes) else field


def in_groups(rows: Iterable[Row]) -> Iterator[RowGroup]:
    """Encode rows in groups of up to GROUP_ROWS."""
    rest = iter(rows)
    while chunk := list(islice(rest, GROUP_ROWS)):
        yield RowGroup(
            chunk[0].sequence, chunk[0].at_ms, chunk[-1].sequence, _ENCODER.encode(chunk)
        )


def rows_in(data: bytes) -> Sequence[StoredRow]:
    """Decode the rows of a group."""
    found = _GROUP.decode(data)
    if isinstance(found, list):
        return found
    fields = np.frombuffer(found.fields, _type(found.types))
    return Table(found.tag, found.first_sequence, found.at_ms, fields)
