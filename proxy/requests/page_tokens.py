"""Page tokens. Dots separate their parts, so the dots of an id in them are escaped.

A token that has an event's cursor names its listing, because the cursor would skip or repeat items
in another order or with other filters. It doesn't name the range of time, which leaves the meaning
of a cursor unchanged.
"""

from typing import Final, NamedTuple

from contracts.cursors import EventCursor, parse_cursor
from contracts.identifiers import is_account_id
from contracts.messages.queries import EntriesQuery

CLOSED_HOLDS: Final = "closed"
"""The listing of closed holds."""
REJECTIONS: Final = "rejections"
ACCOUNT_CHANGES: Final = "changes"


class PageToken(NamedTuple):
    """Where the previous page of a listing ended. `str` returns its API representation."""

    cursor: EventCursor
    listing: str

    def __str__(self) -> str:
        return f"{self.cursor}.{self.listing}" if self.listing else str(self.cursor)


def parse_page_token(text: str) -> PageToken | None:
    """Parse a token sent by a client; return None if it is malformed."""
    position, _, listing = text.partition(".")
    cursor = parse_cursor(position)
    return None if cursor is None else PageToken(cursor, listing)


def entries_listing(query: EntriesQuery) -> str:
    """Return the name of a listing of entries. It is empty for the default order and no filter."""
    if query.order == "desc" and not query.is_filtered:
        return ""
    counterparty = escaped_id(query.counterparty_id or "")
    return f"{query.order}.{query.direction or 'all'}.{counterparty}".rstrip(".")


def escaped_id(identifier: str) -> str:
    """Return an id as a part of a token."""
    return identifier.replace(".", "~")


def unescaped_id(part: str) -> str | None:
    """Return the id in a part of a token, or None if `escaped_id` can't have returned it."""
    identifier = part.replace("~", ".")
    return identifier if "." not in part and is_account_id(identifier) else None


def token_text(cursor: EventCursor | None, listing: str) -> str | None:
    """Return a listing's `next_page_token`, which is None on the last page."""
    return None if cursor is None else str(PageToken(cursor, listing))
