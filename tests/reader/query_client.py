"""Sends queries to readers once, without a proxy's resends, and returns the raw responses."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count

from contracts.messages.frames import RESPONSE_FRAME, query_frames
from contracts.messages.queries import Query, Response, decode_response, encode_query
from contracts.subjects import response_subject
from infra.broker.port import Broker
from reader.queries.dispatcher import QueryDispatcher
from reader.queries.lookups import Lookup, Scan

Responses = asyncio.Queue[tuple[int, Response]]
"""Responses in the order of their arrival, each with the index of its query."""

_SENDERS = count(1)


@asynccontextmanager
async def sent(
    broker: Broker, subject: str, queries: Sequence[Query], callers: Sequence[str | None] = ()
) -> AsyncIterator[Responses]:
    """Send queries together, and collect their responses."""
    responses, reply_to = Responses(), response_subject(f"test-{next(_SENDERS)}")

    def receive(data: bytes) -> None:
        for number, response in RESPONSE_FRAME.decode(data).responses:
            responses.put_nowait((number, decode_response(response)))

    subscription = await broker.subscribe(reply_to, receive)
    numbered = zip(count(), callers or [None] * len(queries), map(encode_query, queries))
    try:
        for data in query_frames(reply_to, [*numbered]):
            await broker.publish(subject, data)
        yield responses
    finally:
        await subscription.end()


async def response_to(broker: Broker, subject: str, query: Query, timeout_s: float) -> Response:
    """Return the first response to a query.

    Raise TimeoutError if none arrives within `timeout_s`.
    """
    async with sent(broker, subject, [query]) as responses, asyncio.timeout(timeout_s):
        return (await responses.get())[1]


async def served(dispatcher: QueryDispatcher, query: Query) -> Response:
    """Return the response to a query that need not wait, running its scan and lookup inline."""
    outcome = dispatcher.respond(query)
    if isinstance(outcome, Scan):
        outcome = await outcome.run()
    while isinstance(outcome, Lookup):
        outcome = outcome.run()
    return outcome
