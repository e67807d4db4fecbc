"""Fixed offsets from UTC, as minutes east of Greenwich and as text such as `+09:00` (RFC 3339)."""

import re
from typing import Final

UTC_OFFSET_MINUTES_MIN: Final = -12 * 60
UTC_OFFSET_MINUTES_MAX: Final = 14 * 60
UTC_OFFSET_PATTERN: Final = "^([+-])([0-9]{2}):([0-5][0-9])$"


def parse_utc_offset(text: str) -> int | None:
    """Return an offset in minutes, or None if it is malformed or beyond the world's time zones.

    >>> [parse_utc_offset(text) for text in ("+05:45", "-03:30", "+14:01", "KST")]
    [345, -210, None, None]
    """
    match = re.fullmatch(UTC_OFFSET_PATTERN, text)
    if match is None:
        return None
    sign, hours, minutes = match.groups()
    offset_minutes = int(hours) * 60 + int(minutes)
    if sign == "-":
        offset_minutes = -offset_minutes
    is_in_range = UTC_OFFSET_MINUTES_MIN <= offset_minutes <= UTC_OFFSET_MINUTES_MAX
    return offset_minutes if is_in_range else None


def format_utc_offset(offset_minutes: int) -> str:
    """Return an offset as text.

    >>> [format_utc_offset(minutes) for minutes in (345, -210, 0)]
    ['+05:45', '-03:30', '+00:00']
    """
    sign = "-" if offset_minutes < 0 else "+"
    hours, minutes = divmod(abs(offset_minutes), 60)
    return f"{sign}{hours:02}:{minutes:02}"
