"""Serialisation of rows in granules, from which one row can be decoded without the others.

    list     kind, count, the low byte of each sequence, offsets in the granule, rows as MessagePack
    table    kind, count, the length of a `struct` format, that format, rows of that fixed size

A table holds consecutive rows that share a timestamp. It is much faster to write than a list,
because no Python object is created per row.

A granule lies within one block of its file, unless its only row is larger. Looking up a row
therefore reads and verifies one block.
"""

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from functools import lru_cache, partial
from itertools import accumulate, count, islice, repeat
from operator import attrgetter
from typing import Any, Final, TypeVar

import numpy as np
from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder
from numpy.typing import NDArray

from infra.storage.checked_file import CONTENT_BYTES

_CHUNK_ROWS: Final = 1_024
"""Rows that are encoded at a time, while other threads wait for the GIL."""
_LONG_BYTES: Final = 128
"""Most rows are shorter, because they have short ids and references."""
_NARROWED_ROWS: Final = 256
"""A table with longer rows is split into parts of this many, each with its own column widths."""

_LIST: Final = 1
_TABLE: Final = 2
_HEAD_BYTES: Final = 2
_BYTE_MAX: Final = 0xFF
_OFFSET_BYTES: Final = 4
_LIST_ROW_BYTES: Final = 1 + _OFFSET_BYTES
"""What a list stores about each row."""
_START_AND_END: Final = struct.Struct("<2I")
_INTEGER_FORMATS: Final = {1: "b", 2: "h", 4: "i", 8: "q"}


class Row(Struct, frozen=True, array_like=True, gc=False):
    """The leading fields of every row. Each kind of row is a subclass with an integer tag."""

    sequence: int
    at_ms: int
    """Unix ms. Never decreases from one row to the next."""


class _RowHead(Struct, array_like=True, gc=False):
    """Decodes the leading fields of any kind of row."""

    tag: int
    sequence: int
    at_ms: int


_Data = bytes | bytearray

StoredRow = _Data | list[Any]
"""A row as read from a file: a `Row` as MessagePack, or the fields of a table's row."""

_R = TypeVar("_R", bound=Row)
_encode: Final = Encoder().encode
_decode_head: Final = Decoder(_RowHead).decode
_sequence: Final = attrgetter("sequence")
_dtype = lru_cache(np.dtype)


class Table:
    """Rows of one kind with consecutive sequences and the same timestamp."""

    def __init__(self, first_sequence: int, at_ms: int, columns: Sequence[NDArray[Any]]) -> None:
        """`columns` are the fields after `at_ms`: signed integers, or strings in UTF-8."""
        self.first_sequence = first_sequence
        self.at_ms = at_ms
        columns = [*map(_narrowed, columns)]
        self.format = " ".join(map(_format_of, columns)).encode()
        """The `struct` format of a row's fields."""
        types = ",".join(column.dtype.str for column in columns)
        self.fields: NDArray[Any] = np.empty(len(columns[0]), _dtype(types))
        for name, column in zip(self.fields.dtype.names or (), columns, strict=True):
            self.fields[name] = column
        self.data = self.fields.view(np.uint8).data

    @property
    def columns(self) -> list[NDArray[Any]]:
        """The fields after `at_ms`."""
        return [self.fields[name] for name in self.fields.dtype.names or ()]

    def row(self, index: int) -> list[Any]:
        """Return the fields of a row, starting with its sequence and its timestamp."""
        return _table_row(self.format, self.data, index, self.first_sequence, self.at_ms)

    def rows(self, kind: Callable[..., _R]) -> Iterator[_R]:
        """Yield all rows as instances of `kind`, several times as fast as one by one."""
        fields = (
            map(bytes.decode, column.tolist()) if column.dtype.kind == "S" else column.tolist()
            for column in self.columns
        )
        return map(kind, count(self.first_sequence), repeat(self.at_ms), *fields)

    def part(self, start: int, end: int) -> "Table":
        """Return the rows with indexes in [start, end), without copying them."""
        part = copy(self)
        part.first_sequence, part.fields = self.first_sequence + start, self.fields[start:end]
        part.data = part.fields.view(np.uint8).data
        return part


Rows = Table | Iterable[Row]
"""Rows in sequence order."""


class RowGranules:
    """Encodes rows, in sequence order, as the granules of a file."""

    def __init__(self, offset: int) -> None:
        """The first granule will be at `offset` in the file's content."""
        self.data: list[bytes] = []
        """The granules and the padding between them, in chunks."""
        self.size = 0
        self.positions: list[tuple[int, int, int]] = []
        """The first sequence and first timestamp of each granule, and its offset in `data`."""
        self.last_sequence = 0
        self._offset = offset

    def add(self, rows: Rows) -> None:
        """Append rows."""
        if not isinstance(rows, Table):
            rest = iter(rows)
            while chunk := list(islice(rest, _CHUNK_ROWS)):
                self._add_list(chunk)
        elif rows.fields.itemsize <= _LONG_BYTES:
            self._add_table(rows)
        else:  # one long string must not widen every row
            for at in range(0, len(rows.fields), _NARROWED_ROWS):
                part = rows.part(at, at + _NARROWED_ROWS)
                self._add_table(Table(part.first_sequence, part.at_ms, part.columns))

    def finish(self) -> None:
        """Pad the data to whole blocks, so that data that is appended to it stays aligned."""
        self._append(bytes(-self.size % CONTENT_BYTES))

    def _add_list(self, rows: Sequence[Row]) -> None:
        """Append rows as lists. The sequences in one list differ only in their low byte."""
        encoded, sequences = [*map(_encode, rows)], [*map(_sequence, rows)]
        offsets = [*accumulate(map(len, encoded), initial=0)]
        offset_column = np.array(offsets, np.int64)
        low_bytes = struct.pack(f"<{len(rows)}q", *sequences)[::8]
        indexes = range(len(offsets))

        def bytes_before(index: int) -> int:
            return offsets[index] + index * _LIST_ROW_BYTES

        start = 0
        while start < len(rows):
            first = sequences[start]
            room = self._make_room(
                _HEAD_BYTES + _OFFSET_BYTES, len(encoded[start]) + _LIST_ROW_BYTES
            )
            most = min(start + _BYTE_MAX, bisect_right(sequences, first | _BYTE_MAX, start))
            limit = bytes_before(start) + room
            end = bisect_right(indexes, limit, start + 2, most + 1, key=bytes_before) - 1
            shift = _HEAD_BYTES + _OFFSET_BYTES + (end - start) * _LIST_ROW_BYTES - offsets[start]
            parts = [
                bytes([_LIST, end - start]),
                low_bytes[start:end],
                (offset_column[start : end + 1] + shift).astype("<u4").tobytes(),
                *encoded[start:end],
            ]
            self.positions.append((first, rows[start].at_ms, self.size))
            self._append(b"".join(parts))
            start = end
        self.last_sequence = sequences[-1]

    def _add_table(self, table: Table) -> None:
        size, total = table.fields.itemsize, len(table.fields)
        data, row_format = table.data, table.format
        start = 0
        while start < total:
            room = self._make_room(_HEAD_BYTES + 1 + len(row_format), size)
            end = start + min(room // size or 1, total - start, _BYTE_MAX)
            head = bytes([_TABLE, end - start, len(row_format)]) + row_format
            self.positions.append((table.first_sequence + start, table.at_ms, self.size))
            self._append(head + data[start * size : end * size])
            start = end
        self.last_sequence = table.first_sequence + total - 1

    def _make_room(self, head_bytes: int, row_bytes: int) -> int:
        """Return the bytes left for rows in this block. If no row fits, pad to the next first."""
        left = -(self._offset + self.size) % CONTENT_BYTES
        if left < head_bytes + row_bytes:
            self._append(bytes(left))
            left = CONTENT_BYTES
        return left - head_bytes

    def _append(self, data: bytes) -> None:
        self.data.append(data)
        self.size += len(data)


def _narrowed(column: NDArray[Any]) -> NDArray[Any]:
    """Convert a column to the narrowest type that fits all its values."""
    if column.dtype.kind == "i":
        return column.astype(np.min_scalar_type(min(column.min(), ~column.max())))
    return column.astype(f"S{np.strings.str_len(column).max(initial=1)}")


def _format_of(column: NDArray[Any]) -> str:
    return f"{column.itemsize}s" if column.dtype.kind == "S" else _INTEGER_FORMATS[column.itemsize]


@lru_cache(maxsize=1_024)
def _layout(row_format: bytes) -> tuple[struct.Struct, Sequence[int]]:
    """Return how to unpack a table's row, and which of a `StoredRow`'s fields are strings."""
    strings = [at for at, field in enumerate(row_format.split(), 2) if field.endswith(b"s")]
    return struct.Struct(b"=" + row_format), strings


def _table_row(
    row_format: bytes,
    data: _Data | memoryview,
    index: int,
    first_sequence: int,
    at_ms: int,
    *,
    rows_at: int = 0,
) -> list[Any]:
    layout, strings = _layout(row_format)
    fields = [
        first_sequence + index,
        at_ms,
        *layout.unpack_from(data, rows_at + index * layout.size),
    ]
    for at in strings:
        fields[at] = fields[at].rstrip(b"\0").decode()
    return fields


def row_until(data: _Data, at: int, first_sequence: int, first_ms: int, sequence: int) -> StoredRow:
    """Return the last row at or before a sequence, in the granule that starts at `data[at]`.

    The sequence is at least the granule's first.
    """
    start = at + _HEAD_BYTES
    if data[at] == _TABLE:
        index, rows_at = min(sequence - first_sequence, data[at + 1] - 1), start + 1 + data[start]
        row_format = bytes(data[start + 1 : rows_at])
        return _table_row(row_format, data, index, first_sequence, first_ms, rows_at=rows_at)
    low_byte = sequence & _BYTE_MAX if sequence < first_sequence | _BYTE_MAX else _BYTE_MAX
    end = start + data[at + 1]
    if (found := data.rfind(low_byte, start, end)) < 0:  # that event has no row
        found = bisect_right(data, low_byte, start, end) - 1
    return _list_row(data, at, found - start)


def first_row(granule: bytes, first_sequence: int, first_ms: int) -> StoredRow:
    """Return a granule's first row. The next may have the same sequence."""
    if granule[0] == _LIST:
        return _list_row(granule, 0, 0)
    return row_until(granule, 0, first_sequence, first_ms, first_sequence)


def row_after(granule: bytes, at_ms: int) -> tuple[int, StoredRow] | None:
    """Return the sequence and first row after a time, in a granule that begins by that time."""
    indexes = range(granule[1] if granule[0] == _LIST else 0)
    row_at = partial(_list_row, granule, 0)
    index = bisect_right(indexes, at_ms, key=lambda each: _decode_head(row_at(each)).at_ms)
    if index == len(indexes):
        return None
    row = row_at(index)
    return _decode_head(row).sequence, row


def _list_row(data: _Data, at: int, index: int) -> _Data:
    """Return a row of the list that starts at `data[at]`."""
    offset_at = at + _HEAD_BYTES + data[at + 1] + _OFFSET_BYTES * index
    start, end = _START_AND_END.unpack_from(data, offset_at)
    return data[at + start : at + end]
