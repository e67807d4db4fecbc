"""Ask the readers of a partition, again and again until one of them answers.

First one reader is asked. A query to a reader that dies is lost without a notice, so after 0.6 s
all readers are asked. The first answer counts, because the query says how old it may be.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from broker.port import Broker, NoResponse
from contracts.limits import SEQUENCE_WAIT_MS
from contracts.messages.queries import Answer, Query, TooBusy, decode_answer, encode_query
from contracts.subjects import query_all_subject, query_subject
from proxy.problems import NO_ANSWER, Problem

_RETRY_S: Final = 0.6
"""Pause before the first retry. Nearly all answers come within milliseconds. Each later pause is
twice as long, up to _PAUSE_S_MAX."""
_PAUSE_S_MAX: Final = 2.0
_PATIENCE_S: Final = SEQUENCE_WAIT_MS / 1_000 + 1
"""A reader may first have to start, or to reach the sequence that the query demands."""

QUERIES_MAX: Final = 4_096
"""Queries that one proxy process has open. Further ones are refused at once."""

_CALM_MAX: Final = 256
"""With more open queries the readers may be overloaded. Then a retry goes to one of them."""


class Readers:
    """The readers as one proxy process sees them."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._open: set[asyncio.Future[Answer]] = set()
        """The future answers of open queries. They are cancelled when the proxy stops."""
        self._patience_s = _PATIENCE_S

    async def ask(self, partition: int, query: Query) -> Answer:
        """Return the first answer from a reader of a partition.

        Raise Problem if none comes, and at once if the reader or this proxy has too much to do.
        """
        if len(self._open) >= QUERIES_MAX:
            raise Problem(
                NO_ANSWER, "Too many reads are waiting on this server. Retry in a few seconds."
            )
        answer = await self._first_answer(partition, encode_query(query))
        if isinstance(answer, TooBusy):
            raise Problem(
                NO_ANSWER,
                f"Too many statements and past balances of partition {partition} are being read."
                " Retry in a few seconds.",
            )
        return answer

    def stop_waiting(self) -> None:
        """End all queries without an answer, and further ones, as if their time were up."""
        self._patience_s = 0
        for answer in self._open:
            answer.cancel()

    async def _first_answer(self, partition: int, query: bytes) -> Answer:
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        subject, pause_s = query_subject(partition), _RETRY_S
        requests = []
        self._open.add(answer)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._patience_s):
                    while not answer.done():
                        requests.append(asyncio.create_task(self._request(subject, query, answer)))
                        await asyncio.wait([answer], timeout=pause_s)
                        pause_s = min(2 * pause_s, _PAUSE_S_MAX)
                        is_calm = len(self._open) <= _CALM_MAX
                        subject = (query_all_subject if is_calm else query_subject)(partition)
        finally:
            self._open.remove(answer)
            for each in requests:
                each.cancel()
        if answer.done() and not answer.cancelled():
            return answer.result()
        raise Problem(
            NO_ANSWER,
            f"No reader of partition {partition} answered in time. Retry in a few seconds.",
        )

    async def _request(self, subject: str, query: bytes, answer: asyncio.Future[Answer]) -> None:
        with suppress(NoResponse, msgspec.DecodeError):  # no reader, or one that can't answer now
            found = decode_answer(await self._broker.request(subject, query, timeout_s=_PATIENCE_S))
            if not answer.done():
                answer.set_result(found)
