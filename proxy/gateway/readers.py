"""Query the readers of a partition, with hedged requests (Dean and Barroso, The Tail at Scale).

A query first goes to one reader. If that reader dies, the query is lost silently, so after 0.6 s it
is sent to all readers. The first response wins, because each reader enforces the query's
consistency on its own.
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
"""Delay before the first resend; nearly all responses arrive within milliseconds. Later delays back
off exponentially, up to _PAUSE_S_MAX.
"""
_PAUSE_S_MAX: Final = 2.0
_TIMEOUT_S: Final = SEQUENCE_WAIT_MS / 1_000 + 1
"""Allows for a reader that is still starting, or catching up to the query's minimum sequence."""

QUERIES_MAX: Final = 4_096
"""Queries in flight per proxy process. Beyond that, load is shed: queries fail immediately."""

_HEDGING_QUERIES_MAX: Final = 256
"""With more queries in flight the readers may be overloaded, so resends go to only one of them."""


class Readers:
    """One proxy process's client for the readers."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._open: set[asyncio.Future[Response]] = set()
        """Future responses of the queries in flight. They are cancelled when the proxy stops."""
        self._timeout_s = _TIMEOUT_S

    async def query(self, partition: int, query: Query, *, held_s: float = 0) -> Response:
        """Return the first response from a reader of a partition.

        `held_s` is how long a healthy reader may hold the query, and postpones hedging.
        Raise Problem on timeout, or immediately if the reader or this proxy is overloaded.
        """
        if len(self._open) >= QUERIES_MAX:
            raise Problem(
                QUERY_TIMEOUT, "Too many reads are waiting on this server. Retry in a few seconds."
            )
        response = await self._first_response(partition, encode_query(query), held_s)
        if isinstance(response, Overloaded):
            raise Problem(
                QUERY_TIMEOUT,
                f"Too many statements and past balances of partition {partition} are being read."
                " Retry in a few seconds.",
            )
        return response

    def stop_waiting(self) -> None:
        """Time out all queries in flight, and all later ones."""
        self._timeout_s = 0
        for response in self._open:
            response.cancel()

    async def _first_response(self, partition: int, query: bytes, held_s: float) -> Response:
        response: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        subject, pause_s = query_subject(partition), held_s + _RETRY_S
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
                        may_hedge = len(self._open) <= _HEDGING_QUERIES_MAX
                        subject = (query_all_subject if may_hedge else query_subject)(partition)
        finally:
            self._open.remove(response)
            for request in requests:
                request.cancel()
        if response.done() and not response.cancelled():
            return response.result()
        raise Problem(
            QUERY_TIMEOUT,
            f"No reader of partition {partition} responded in time. Retry in a few seconds.",
        )

    async def _request(
        self, subject: str, query: bytes, response: asyncio.Future[Response]
    ) -> None:
        # There may be no reader, or only one that cannot respond yet.
        with suppress(NoResponseError, msgspec.DecodeError):
            found = decode_response(
                await self._broker.request(subject, query, timeout_s=_TIMEOUT_S)
            )
            if not response.done():
                response.set_result(found)
