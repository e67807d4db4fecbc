"""Cursors that API clients store: where a statement or a live subscription resumes.

After a restore from a backup, a partition uses the sequences of the lost events again, but at later
times. So a cursor holds its event's time too, and readers compare it with their history.
"""

import re
from typing import Final, NamedTuple

CURSOR_PATTERN: Final = "^([1-9][0-9]{0,17})-([0-9]{1,15})$"
CURSOR_LENGTH_MAX: Final = 18 + 1 + 15

_CURSOR: Final = re.compile(CURSOR_PATTERN)


class EventCursor(NamedTuple):
    """An event of a partition that a client has seen. `str` gives its form in the API."""

    sequence: int
    at_ms: int
    """Time of the event, Unix ms."""

    def __str__(self) -> str:
        return f"{self.sequence}-{self.at_ms}"


def parse_cursor(text: str) -> EventCursor | None:
    """Return the cursor that a client sent, None if it is malformed."""
    found = _CURSOR.fullmatch(text)
    return EventCursor(*map(int, found.groups())) if found else None
