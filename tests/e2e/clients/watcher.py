"""A client that watches balances through the entry while parts of the cluster die."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.e2e.clients.history import Statement
from tests.e2e.cluster import Cluster
from tests.system.bank import ACCOUNTS, minor
from tests.system.watcher import Watcher

PUSH_S_MAX = 120.0
"""Hang guard."""


@asynccontextmanager
async def watched(cluster: Cluster) -> AsyncIterator[Watcher]:
    """Watch all accounts. The block begins when the first balance of each has arrived."""
    watcher = Watcher(cluster.url)
    watching = asyncio.create_task(watcher.run())
    try:
        async with asyncio.timeout(PUSH_S_MAX):
            await watcher.reach(dict.fromkeys(ACCOUNTS, 1))
        yield watcher
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)


async def check_reported(watcher: Watcher, statements: dict[str, Statement]) -> None:
    """Check that every entry since the first balance was pushed once and in order."""
    async with asyncio.timeout(PUSH_S_MAX):
        await watcher.reach({name: each.lines[-1].sequence for name, each in statements.items()})
    assert not +watcher.faults, watcher.faults
    for account, statement in statements.items():
        begun, end = watcher.begun[account], statement.lines[-1].sequence
        assert [
            (change.sequence, change.transaction_id, minor(change.balance))
            for change in watcher.changes.get(account, [])
            if change.direction in ("debit", "credit") and change.sequence <= end
        ] == [
            (line.sequence, line.transaction_id, line.balance_minor)
            for line in statement.lines
            if line.sequence > begun
        ]
