"""The journal that the conformance tests append to and consume."""

import asyncio
from typing import Final

from contracts.subjects import (
    journal_stream,
    journal_subject,
)
from infra.broker.port import (
    Broker,
    Consumer,
    StoredMessage,
)
from tests.support.connections import DEADLINE_S

JOURNAL: Final = journal_stream(0)
JOURNAL_SUBJECT: Final = journal_subject(0)


async def append(broker: Broker, data: bytes, expected: int) -> int:
    return await (await broker.append(JOURNAL_SUBJECT, data, expected_last_sequence=expected))


async def read(broker: Broker, number: int) -> list[StoredMessage]:
    return await take(await broker.consume(JOURNAL, after=None), number)


async def take(consumer: Consumer, number: int) -> list[StoredMessage]:
    """Return a consumer's next messages, or fewer if it ends."""
    taken: list[StoredMessage] = []
    async with asyncio.timeout(DEADLINE_S):
        async for messages in consumer:
            assert messages, "never an empty list"
            taken += messages
            if len(taken) >= number:
                break
    return taken
