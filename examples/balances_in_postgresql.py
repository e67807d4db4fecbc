"""Keep a PostgreSQL table up to date with the balances of all accounts.

Start a wallet (`make up`), and in another terminal:

    .venv/bin/pip install asyncpg
    .venv/bin/python examples/balances_in_postgresql.py postgresql://user@host/database

Kill it at any time and start it again. Each transfer is applied exactly once, because the balances
and the feed's cursors are updated in one transaction. If the wallet was restored from a backup that
predates a cursor, the program stops: drop both tables, and start it again.
"""

import asyncio
import json
import sys
from collections import defaultdict
from decimal import Decimal
from typing import Any

import asyncpg

SCHEMA = """
CREATE TABLE IF NOT EXISTS wallet_balances (
    account_id text PRIMARY KEY, currency text NOT NULL, balance numeric NOT NULL
);
CREATE TABLE IF NOT EXISTS wallet_cursors (
    partition integer PRIMARY KEY, sequence bigint NOT NULL, hash text NOT NULL
);
"""
ADD_TO_BALANCE = """
INSERT INTO wallet_balances VALUES ($1, $2, $3)
ON CONFLICT (account_id) DO UPDATE SET balance = wallet_balances.balance + excluded.balance
"""
SET_CURSOR = """
INSERT INTO wallet_cursors VALUES ($1, $2, $3)
ON CONFLICT (partition) DO UPDATE SET sequence = excluded.sequence, hash = excluded.hash
"""


async def main(address: str) -> None:
    """Consume all events after the stored cursors."""
    database = await asyncpg.connect(address)
    # Wait for any other instance to exit: a killed one's last transaction may still commit.
    await database.execute("SELECT pg_advisory_lock(hashtext('wallet_cursors'))")
    await database.execute(SCHEMA)
    cursors = await database.fetch("SELECT partition, sequence, hash FROM wallet_cursors")

    pipe = asyncio.subprocess.PIPE
    command = (sys.executable, "-m", "ewallet", "follow", "--resume", "-")
    follow = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    assert follow.stdin is not None
    assert follow.stdout is not None
    follow.stdin.writelines(json.dumps(dict(cursor)).encode() + b"\n" for cursor in cursors)
    follow.stdin.close()

    rest = b""
    while chunk := await follow.stdout.read(1_000_000):
        *lines, rest = (rest + chunk).split(b"\n")
        if lines:
            await store(database, [json.loads(line) for line in lines])
    sys.exit(await follow.wait())


async def store(database: Any, events: list[dict[str, Any]]) -> None:
    """Apply the events' balance changes and advance the cursors, in one transaction."""
    changes: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    cursors = {}
    for event in events:
        cursors[event["partition"]] = event["partition"], event["sequence"], event["hash"]
        if event["type"] == "account_opened":
            changes[event["account_id"], event["currency"]] += 0
        if event["type"] == "transfer_completed":  # the only one that says that money moved
            amount = Decimal(event["amount"])
            changes[event["from_account_id"], event["currency"]] -= amount
            changes[event["to_account_id"], event["currency"]] += amount
    async with database.transaction():
        await database.executemany(
            ADD_TO_BALANCE, [(*account, change) for account, change in changes.items()]
        )
        await database.executemany(SET_CURSOR, cursors.values())


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
