"""If a writer is killed while it writes its files, the next one recovers and nothing is lost."""

import asyncio
import os
import re
import signal
from collections.abc import Callable

import aiohttp
import pytest

from tests.system.bank import CLIENTS, Bank, open_accounts, read_model
from tests.system.embedded_stack import Stack
from tests.system.journaled import Journaled, check_branches, check_reported

pytestmark = [pytest.mark.server, pytest.mark.faults]

CUT_SHORT = 4
"""The files whose writing a kill should interrupt."""
DEADLINE_S = 200.0
"""Hang guard. On a slow machine a file is often complete before the kill."""


async def until(holds: Callable[[], bool]) -> None:
    """Wait until a condition about another process's files holds."""
    while not holds():  # noqa: ASYNC110  # nothing tells it
        await asyncio.sleep(0)


async def test_a_writer_killed_while_it_writes_its_files_loses_nothing(stack: Stack) -> None:
    stack.configure(EWALLET_SNAPSHOT_EVENTS="20").start()
    bank, folder = Bank(stack.url), stack.data / "history" / "0-writer"
    await open_accounts(stack.url)
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=CLIENTS)) as session:
        clients = [asyncio.create_task(bank.run_client(session, n)) for n in range(CLIENTS)]
        cut_short = 0
        async with asyncio.timeout(DEADLINE_S):
            while cut_short < CUT_SHORT:
                writer = stack.pids("writer")[0]  # finding it takes longer than writing a file
                await until(lambda: bool(list(folder.glob("*.new"))))
                os.kill(writer, signal.SIGKILL)
                cut_short += bool(list(folder.glob("*.new")))
                await until(lambda: not list(folder.glob("*.new")))  # the next writer tidies up
                await bank.reach(len(bank.reported) + CLIENTS)
            await bank.reach(len(bank.reported) + CLIENTS)
            bank.is_over = True
            await asyncio.gather(*clients)
        shown = await read_model(session, stack.url, bank)
    stack.stop()
    journaled = Journaled([stack.events()])
    check_branches(journaled)
    check_reported(journaled, bank, shown)
    assert not bank.errors, "a failover looks like latency, not like errors"
    assert not list(folder.glob("*.new"))
    log = (stack.data / "logs" / "writer.log").read_text()
    assert len(re.findall(r"Partition 0: snapshot at sequence \d+ restored", log)) >= CUT_SHORT
    assert "is not used" not in log
