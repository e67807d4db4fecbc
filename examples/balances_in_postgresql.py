"""Keep a PostgreSQL table up to date with the balances of all accounts.

Start a wallet (`make up`), and in another terminal:

    .venv/bin/pip install asyncpg
    .venv/bin/python examples/balances_in_postgresql.py postgresql://user@host/database

Kill it at any time and start it again. Each transfer is applied exactly once, because the balances
and the feed's cursor are updated in one transaction. If the wallet was restored from a backup that
predates the cursor, the program stops: drop both tables, and start it again.
"""

import asyncio
import os
import sys
from collections import defaultdict
from decimal import Decimal
from typing import Any

import asyncpg

from ewallet_client import AsyncWalletClient
from ewallet_client.types import EventPage, EventTransfer

SCHEMA = """
CREATE TABLE IF NOT EXISTS wallet_balances (
    account_id text PRIMARY KEY, currency text NOT NULL, balance numeric NOT NULL
);
CREATE TABLE IF NOT EXISTS wallet_cursor (id integer PRIMARY KEY, cursor text NOT NULL);
"""
ADD_TO_BALANCE = """
INSERT INTO wallet_balances VALUES ($1, $2, $3)
ON CONFLICT (account_id) DO UPDATE SET balance = wallet_balances.balance + excluded.balance
"""
SET_CURSOR = """
INSERT INTO wallet_cursor VALUES (1, $1)
ON CONFLICT (id) DO UPDATE SET cursor = excluded.cursor
"""


async def main(address: str) -> None:
    """Consume all events after the stored cursor."""
    database = await asyncpg.connect(address)
    # Wait for any other instance to exit: a killed one's last transaction may still commit.
    await database.execute("SELECT pg_advisory_lock(hashtext('wallet_cursor'))")
    await database.execute(SCHEMA)
    cursor = await database.fetchval("SELECT cursor FROM wallet_cursor")

    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    async with AsyncWalletClient(url, key=os.environ.get("EWALLET_KEY")) as wallet:
        async for page in wallet.follow(cursor):
            if "history_begins_at" in page:
                sys.exit("The wallet has lost its oldest events, so the feed lacks some transfers.")
            await store(database, page)


async def store(database: Any, page: EventPage) -> None:
    """Apply a page's balance changes and advance the cursor, in one transaction."""
    changes: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    transfers: list[EventTransfer] = []
    for event in page["events"]:
        if event["type"] == "account_opened":
            changes[event["account_id"], event["currency"]] += 0
        elif event["type"] == "transfer_completed":  # only these two say that money moved
            transfers.append(event)
        elif event["type"] == "transaction_completed":
            transfers += event["transfers"]
    for transfer in transfers:
        amount = Decimal(transfer["amount"])
        changes[transfer["from_account_id"], transfer["currency"]] -= amount
        changes[transfer["to_account_id"], transfer["currency"]] += amount
    async with database.transaction():
        await database.executemany(
            ADD_TO_BALANCE, [(*account, change) for account, change in changes.items()]
        )
        await database.execute(SET_CURSOR, page["cursor"])


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
