"""`--consistency` reaches the reader through the client and the API."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from click.testing import CliRunner

from contracts.subjects import journal_stream, journal_subject
from ewallet.cli.main import main
from tests.proxy.conftest import HttpWallet, run_wallet

pytestmark = pytest.mark.server

READS = ("balance ann", "entries ann", "accounts list", "transfers list", "transfers show firm t1")


@pytest.fixture
async def wallet() -> AsyncIterator[HttpWallet]:
    async with run_wallet() as served:
        await served.open("firm", overdraft="100.00")
        await served.open("ann")
        yield served


async def exit_code(wallet: HttpWallet, line: str) -> int:
    words = [*line.split(), "--url", wallet.url]
    return (await asyncio.to_thread(CliRunner().invoke, main, words)).exit_code


async def test_every_stale_read_is_served_by_a_reader_that_cannot_catch_up(
    wallet: HttpWallet,
) -> None:
    assert await exit_code(wallet, "transfer firm ann 1.00 USD --transaction-id t1") == 0
    partition = wallet.world.slots.partition_of("ann")
    stream = wallet.world.server.stream(journal_stream(partition))
    consumers, stream.consumers = stream.consumers, []
    try:
        await wallet.world.proxy_connection.offer(journal_subject(partition), b"unread")
        assert await exit_code(wallet, "balance ann --timeout 0.5") != 0
        for line in READS:
            assert await exit_code(wallet, f"{line} --consistency stale") == 0, line
    finally:
        stream.consumers = consumers
