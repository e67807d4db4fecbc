"""The one real wallet of `make test`. The slow tests in `faults/` cover many more failures."""

import asyncio
from typing import Final

import aiohttp
import pytest

from tests.system.bank import CLIENTS, STALL_S_MAX, Bank, open_accounts, read_model
from tests.system.embedded_stack import Stack
from tests.system.journaled import Journaled, check_branches, check_reported

pytestmark = pytest.mark.server

PARTITIONS: Final = 2
OUTCOMES: Final = 4 * CLIENTS
"""Outcomes required before and after each crash."""


async def test_kill_9_under_load_neither_loses_nor_repeats_a_transfer(stack: Stack) -> None:
    stack.configure(EWALLET_PARTITIONS=str(PARTITIONS)).start()
    await open_accounts(stack.url)
    bank = Bank(stack.url)
    async with aiohttp.ClientSession() as session:
        async with asyncio.TaskGroup() as clients:
            for number in range(CLIENTS):
                clients.create_task(bank.run_client(session, number))
            await _await_progress(bank)
            for role in ("writer", "nats-server", "reader", "proxy"):
                stack.kill_all(role)
                await _await_progress(bank)
            bank.is_over = True
        shown = await read_model(session, stack.url, bank)
    stack.stop()
    journaled = Journaled([stack.events(partition) for partition in range(PARTITIONS)])
    check_branches(journaled)
    check_reported(journaled, bank, shown)
    verified = stack.verify()
    assert verified.returncode == 0, verified.stdout + verified.stderr


async def _await_progress(bank: Bank) -> None:
    async with asyncio.timeout(STALL_S_MAX):
        await bank.reach(len(bank.reported) + OUTCOMES)
