"""Reads the event feed page by page, with long polling and retries."""

from typing import Final

from ewallet_client._retries import Backoff
from ewallet_client._transport import Transport, document_with
from ewallet_client._values import given
from ewallet_client.errors import UnavailableError
from ewallet_client.types import EventPage

PAGE_EVENTS: Final = 500
"""The largest page that the API offers."""

_LONG_POLL_S: Final = 20
"""Well below the idle timeouts of common load balancers."""


async def read_events(
    transport: Transport, cursor: str | None, limit: int, wait_s: int
) -> EventPage:
    """Return one page.

    Raise RejectedError if the wallet rejects the query, and UnavailableError if no attempt succeeds
    before the deadline.
    """
    parameters = given({"limit": limit, "cursor": cursor})
    parse = document_with("events")
    page: EventPage = await transport.query("/wallet/events", parse, parameters, wait_s)
    return page


class Feed:
    """One consumer's progress through the feed."""

    def __init__(self, cursor: str | None, limit: int) -> None:
        self._cursor = cursor
        self._limit = limit
        self._wait_s = 0
        """It waits only when caught up, so "now" is resolved at once and `has_more` gets false."""

    async def next_page(self, transport: Transport) -> EventPage:
        """Return the next page.

        Raise RejectedError if the wallet rejects the query, and UnavailableError after a long
        outage.
        """
        outage: Backoff | None = None
        while True:
            try:
                wait_s = 0 if outage else self._wait_s
                page = await read_events(transport, self._cursor, self._limit, wait_s)
            except UnavailableError:
                outage = outage or Backoff(transport.timeout_s)
                if not outage.remaining_s:
                    raise
                await outage.wait()
            else:
                self._cursor = page["cursor"]
                self._wait_s = 0 if page["has_more"] else _LONG_POLL_S
                return page
