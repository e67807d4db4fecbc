"""Cursors that API clients store to resume a statement or a live subscription.

After a restore from backup, a partition reuses the sequences of the lost events, but with later
timestamps. A cursor therefore also carries its event's timestamp, which readers compare with their
history. A transaction makes several entries and changes of one account in one event, so a cursor
may also point into an event.
"""

import re
from typing import Final, NamedTuple

CURSOR_PATTERN: Final = "^([1-9][0-9]{0,17})-([0-9]{1,15})(?:-([1-9][0-9]?))?$"
CURSOR_LENGTH_MAX: Final = 18 + 1 + 15 + 1 + 2

_CURSOR: Final = re.compile(CURSOR_PATTERN)


class EventCursor(NamedTuple):
    """An event that a client has seen in a partition. `str` returns its API representation."""

    sequence: int
    at_ms: int
    """Time of the event, Unix ms."""
    remaining: int = 0
    """How many of the event's entries or changes of the account the client has yet to get."""

    def __str__(self) -> str:
        event = f"{self.sequence}-{self.at_ms}"
        return f"{event}-{self.remaining}" if self.remaining else event


def parse_cursor(text: str) -> EventCursor | None:
    """Parse a cursor sent by a client; return None if it is malformed."""
    found = _CURSOR.fullmatch(text)
    return EventCursor(*map(int, found.groups("0"))) if found else None
