"""Ask the readers of a partition, again and again until one of them answers.

First one reader is asked. A query to a reader that dies is lost without a notice, so after 0.6 s
all readers are asked. The first answer counts, because the query says how old it may be.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from contracts.limits import SEQUENCE_WAIT_MS
from contracts.messages.queries import Overloaded, Query, Response, decode_response, encode_query
from contracts.subjects import query_all_subject, query_subject
from infra.broker.port import Broker, NoResponseError
from proxy.problems import QUERY_TIMEOUT, Problem

_RETRY_S: Final = 0.6
"""Pause before the first retry. Nearly all answers come within milliseconds. Each later pause is
twice as long, up to _PAUSE_S_MAX."""
_PAUSE_S_MAX: Final = 2.0
_TIMEOUT_S: Final = SEQUENCE_WAIT_MS / 1_000 + 1
"""A reader may first have to start, or to reach the sequence that the query demands."""

QUERIES_MAX: Final = 4_096
"""Queries that one proxy process has open. Further ones are rejected at once."""

_CALM_MAX: Final = 256
"""With more open queries the readers may be overloaded. Then a retry goes to one of them."""


class Readers:
    """The readers as one proxy process sees them."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._open: set[asyncio.Future[Response]] = set()
        """The future answers of open queries. They are cancelled when the proxy stops."""
        self._timeout_s = _TIMEOUT_S

    async def ask(self, partition: int, query: Query) -> Response:
        """Return the first answer from a reader of a partition.

        Raise Problem if none comes, and at once if the reader or this proxy has too much to do.
        """
        if len(self._open) >= QUERIES_MAX:
            raise Problem(
                QUERY_TIMEOUT, "Too many reads are waiting on this server. Retry in a few seconds."
            )
        response = await self._first_response(partition, encode_query(query))
        if isinstance(response, Overloaded):
            raise Problem(
                QUERY_TIMEOUT,
                f"Too many statements and past balances of partition {partition} are being read."
                " Retry in a few seconds.",
            )
        return response

    def stop_waiting(self) -> None:
        """End all queries without an answer, and further ones, as if their time were up."""
        self._timeout_s = 0
        for response in self._open:
            response.cancel()

    async def _first_response(self, partition: int, query: bytes) -> Response:
        response: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        subject, pause_s = query_subject(partition), _RETRY_S
        requests = []
        self._open.add(response)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timeout_s):
                    while not response.done():
                        requests.append(
                            asyncio.create_task(self._request(subject, query, response))
                        )
                        await asyncio.wait([response], timeout=pause_s)
                        pause_s = min(2 * pause_s, _PAUSE_S_MAX)
                        is_calm = len(self._open) <= _CALM_MAX
                        subject = (query_all_subject if is_calm else query_subject)(partition)
        finally:
            self._open.remove(response)
            for each in requests:
                each.cancel()
        if response.done() and not response.cancelled():
            return response.result()
        raise Problem(
            QUERY_TIMEOUT,
            f"No reader of partition {partition} answered in time. Retry in a few seconds.",
        )

    async def _request(
        self, subject: str, query: bytes, response: asyncio.Future[Response]
    ) -> None:
        with suppress(
            NoResponseError, msgspec.DecodeError
        ):  # no reader, or one that can't answer now
            found = decode_response(
                await self._broker.request(subject, query, timeout_s=_TIMEOUT_S)
            )
            if not response.done():
                response.set_result(found)
