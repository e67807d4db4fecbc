"""When one reader is paused, the other one serves its queries."""

import asyncio
import signal

import pytest

from contracts.messages.queries import AccountQuery, NotFound, TransferQuery
from ewallet.nats.permissions import Role
from proxy.gateway.readers import Readers
from tests.proxy.world import running
from tests.support.connections import connected
from tests.system.bank import STALL_S_MAX, some_transfers
from tests.system.embedded_stack import Stack
from tests.system.second_reader import second_reader

pytestmark = [pytest.mark.server, pytest.mark.faults]

MANY_QUERIES = 10 * (
    AccountQuery("a"),
    AccountQuery("a", min_sequence=1),
    TransferQuery("a", "t0"),
)
"""NATS routes each query at random, so both readers get some."""


async def test_queries_to_a_frozen_reader_are_served_by_the_other_one(stack: Stack) -> None:
    stack.start()
    await some_transfers(stack.url, 1)
    with second_reader(stack, stack.data.parent / "other", partitions=1):
        async with connected(stack.nats_url(Role.PROXY), "proxy") as broker:
            readers = Readers(broker, "test")
            stack.kill("reader", signal.SIGSTOP)
            async with running(readers.run()), asyncio.timeout(STALL_S_MAX):
                responses = await asyncio.gather(*(readers.query(0, each) for each in MANY_QUERIES))
    assert not any(isinstance(response, NotFound) for response in responses)
