"""Rows as bytes, in small groups.

A group is MessagePack: a list of rows, or a table of consecutive rows with the same time. Tables
are much quicker to write, because Python makes no objects for their rows.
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
"""Reading so many rows takes as long as reading a list of GROUP_ROWS."""
_LONG_BYTES: Final = 128
"""Most rows are shorter, because they have short ids and references."""


class Row(Struct, frozen=True, array_like=True, gc=False):
    """The first fields of all rows. Each kind is a subclass with a number as its tag."""

    sequence: int
    at_ms: int
    """Unix ms. No row has an earlier time than the one before."""


StoredRow = tuple[Any, ...]
"""A row as files return it: its tag, its sequence, its time, and its other fields."""


class RowGroup(NamedTuple):
    """Some rows as bytes of a file, with the sequences and the time by which they are found."""

    first_sequence: int
    first_ms: int
    last_sequence: int
    data: bytes


class _Encoded(Struct, frozen=True):
    """A part of a table."""

    tag: int
    first_sequence: int
    at_ms: int
    types: str
    """NumPy's names for the types of the other fields."""
    fields: bytes


_R = TypeVar("_R", bound=Row)
_ENCODER: Final = Encoder()
_GROUP: Final = Decoder(list[StoredRow] | _Encoded)
_type = lru_cache(np.dtype)


@lru_cache
def _types_of(fields: np.dtype[Any]) -> str:
    return ",".join(field[1] for field in fields.descr)


class Table(Sequence[StoredRow]):
    """Rows of one kind whose sequences have no gap, and which have the same time."""

    def __init__(self, tag: int, first_sequence: int, at_ms: int, fields: NDArray[Any]) -> None:
        """Take the fields after sequence and time. Texts are UTF-8."""
        self._tag = tag
        self._first_sequence = first_sequence
        self._at_ms = at_ms
        self._fields = fields

    @classmethod
    def of(
        cls, tag: int, first_sequence: int, at_ms: int, columns: Sequence[NDArray[Any]]
    ) -> "Table":
        """Return a table with these columns after sequence and time."""
        columns = [*map(_short, columns)]
        types = ",".join(column.dtype.str for column in columns)
        fields: NDArray[Any] = np.empty(len(columns[0]), _type(types))
        for name, column in zip(fields.dtype.names or (), columns, strict=True):
            fields[name] = column
        return cls(tag, first_sequence, at_ms, fields)

    def __len__(self) -> int:
        return len(self._fields)

    def __getitem__(self, place: int) -> StoredRow:  # type: ignore[override]  # there are no slices
        fields = map(_plain, self._fields[place].item())
        return self._tag, self._first_sequence + place, self._at_ms, *fields

    def rows(self, kind: Callable[..., _R]) -> Iterator[_R]:
        """Yield all rows as instances of their kind, five times as fast as one by one."""
        columns = (self._fields[name] for name in self._fields.dtype.names or ())
        fields = (
            map(bytes.decode, column.tolist()) if column.dtype.kind == "S" else column.tolist()
            for column in columns
        )
        return map(kind, count(self._first_sequence), repeat(self._at_ms), *fields)

    def groups(self, start: int, end: int) -> Iterator[RowGroup]:
        """Yield the rows from a place to before another one as groups."""
        for at in range(start, end, _TABLE_ROWS):
            some, first = self._fields[at : min(at + _TABLE_ROWS, end)], self._first_sequence + at
            if some.itemsize > _LONG_BYTES:  # one long text must not make all groups long
                columns = [some[name] for name in some.dtype.names or ()]
                some = Table.of(self._tag, first, self._at_ms, columns)._fields
            encoded = _Encoded(self._tag, first, self._at_ms, _types_of(some.dtype), some.tobytes())
            yield RowGroup(first, self._at_ms, first + len(some) - 1, _ENCODER.encode(encoded))


def _short(column: NDArray[Any]) -> NDArray[Any]:
    """Return a column with its values in as few bytes as the longest one needs."""
    if column.dtype.kind == "i":
        return column.astype(np.min_scalar_type(min(column.min(), ~column.max())))
    return column.astype(f"S{np.strings.str_len(column).max(initial=1)}")


def _plain(field: Any) -> Any:
    return field.decode() if isinstance(field, bytes) else field


def in_groups(rows: Iterable[Row]) -> Iterator[RowGroup]:
    """Yield rows as groups."""
    rest = iter(rows)
    while some := list(islice(rest, GROUP_ROWS)):
        yield RowGroup(some[0].sequence, some[0].at_ms, some[-1].sequence, _ENCODER.encode(some))


def rows_in(data: bytes) -> Sequence[StoredRow]:
    """Return the rows of a group."""
    found = _GROUP.decode(data)
    if isinstance(found, list):
        return found
    fields = np.frombuffer(found.fields, _type(found.types))
    return Table(found.tag, found.first_sequence, found.at_ms, fields)
