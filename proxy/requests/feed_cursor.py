"""The event feed's cursor: a position in every partition, as one opaque, URL-safe string."""

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

from msgspec import Struct

from contracts.messages.feed import HASH_PREFIX_BYTES, FeedPosition

NOW: Final = "now"
"""What a client sends instead of a cursor to skip all past events."""

_CHECKSUM_BYTES: Final = 4
_HEADER_BYTES: Final = _CHECKSUM_BYTES + 2
_NUMBER_BYTES: Final = 6
_POSITION_BYTES: Final = 3 * _NUMBER_BYTES + HASH_PREFIX_BYTES


class FeedCursor(Struct, frozen=True):
    """How far a client has read. `str` returns its API representation."""

    positions: tuple[FeedPosition, ...]
    """By partition."""
    first_partition: int = 0
    """Where the next page starts. It rotates, so that a busy partition can't starve the others."""

    def __str__(self) -> str:
        data = self.first_partition.to_bytes(2) + b"".join(map(_encode, self.positions))
        return urlsafe_b64encode(_checksum(data) + data).decode().rstrip("=")


def cursor_length(partition_count: int) -> int:
    """Return the number of characters in the cursors of a wallet."""
    return len(str(FeedCursor((FeedPosition(),) * partition_count)))


def parse_feed_cursor(text: str) -> FeedCursor | None:
    """Parse a cursor sent by a client; return None if it is malformed, altered or cut off."""
    try:
        data = urlsafe_b64decode(text + "==")
    except ValueError:
        return None
    starts = range(_HEADER_BYTES, len(data), _POSITION_BYTES)
    cursor = FeedCursor(
        tuple(_decode(data[at : at + _POSITION_BYTES]) for at in starts),
        int.from_bytes(data[_CHECKSUM_BYTES:_HEADER_BYTES]),
    )
    is_valid = cursor.first_partition < len(cursor.positions) and str(cursor) == text
    return cursor if is_valid else None


def _checksum(data: bytes) -> bytes:
    """An altered sequence would silently skip events."""
    return zlib.crc32(data).to_bytes(_CHECKSUM_BYTES)


def _encode(position: FeedPosition) -> bytes:
    numbers = (position.sequence, position.stream_sequence, position.at_ms)
    return position.hash + b"".join(number.to_bytes(_NUMBER_BYTES) for number in numbers)


def _decode(data: bytes) -> FeedPosition:
    starts = range(HASH_PREFIX_BYTES, _POSITION_BYTES, _NUMBER_BYTES)
    sequence, stream, at_ms = (int.from_bytes(data[at : at + _NUMBER_BYTES]) for at in starts)
    return FeedPosition(sequence, stream, data[:HASH_PREFIX_BYTES], at_ms)
