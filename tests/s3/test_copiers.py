"""A wallet of 32 partitions in four groups keeps an exact backup while its processes are killed."""

import asyncio
import os
import signal
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from backup.history.stored_cuts import load_cut
from contracts.slot_map import SlotMap
from ewallet_client import AsyncWalletClient
from infra.backup.locations import Bucket
from infra.backup.timeline import cut_numbers, timelines_with_cuts
from infra.runtime.wall_clock import unix_ms
from rig.polling import until
from tests.s3.seaweed import new_prefix
from tests.support.backup_settings import backup_in
from tests.support.platforms import command_of
from tests.system.commands import COMMAND_S_MAX, ewallet
from tests.system.embedded_stack import Stack

pytestmark = pytest.mark.external

PARTITIONS: Final = 32
GROUPS: Final = 4
ACCOUNTS: Final = [SlotMap(PARTITIONS).any_account_of(each) for each in range(PARTITIONS)]
WATCHED: Final = ACCOUNTS[1 :: PARTITIONS // GROUPS]
"""One in each group."""
BUSY: Final = ACCOUNTS[-1]
BUSY_TRANSFERS: Final = 18_000
"""With the longest reference, enough for one archived part."""

Batch = list[dict[str, Any]]


@dataclass
class Books:
    """What the client has been told."""

    batches: list[Batch] = field(default_factory=list)
    balances: Counter[str] = field(default_factory=Counter)
    changes: Counter[str] = field(default_factory=Counter)

    async def pay(self, client: AsyncWalletClient, pairs: list[list[str]], reference: str) -> None:
        batch = [
            {
                "transaction_id": f"t{len(self.batches)}-{number}",
                "from_account_id": payer,
                "to_account_id": payee,
                "amount": f"{number}.00",
                "currency": "USD",
                "reference": reference,
            }
            for number, (payer, payee) in enumerate(pairs, 1)
        ]
        await complete(client, batch)
        self.batches.append(batch)
        for amount, (payer, payee) in enumerate(pairs, 1):
            self.balances[payer] -= amount
            self.balances[payee] += amount
            self.changes.update([payer, payee])

    async def check(self, stack: Stack) -> None:
        """Check every balance, before and after retries that must move no money."""
        async with AsyncWalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
            for retried in ([], self.batches[0] + self.batches[-1]):
                await complete(client, retried)
                for account_id in ACCOUNTS:
                    account = await client.account(account_id)
                    assert Decimal(account["balance"]) == self.balances[account_id], account_id


@pytest.fixture
def stacks(tmp_path: Path) -> Iterator[tuple[Stack, Stack]]:
    stacks = Stack(tmp_path / "wallet"), Stack(tmp_path / "restored")
    yield stacks
    for stack in stacks:
        stack.end()


async def test_the_backup_of_four_groups_verifies_restores_and_splits_exactly_after_kills(
    stacks: tuple[Stack, Stack], tmp_path: Path
) -> None:
    stack, restored = stacks
    bucket = Bucket(new_prefix())
    settings = backup_in(tmp_path) | {"EWALLET_BACKUP": str(bucket), "EWALLET_JOURNAL_KEEP": "1MB"}
    settings["EWALLET_BACKUP_WAIT"] = "0"  # a wallet that waits has no copiers
    stack.configure(**settings).start(f"--partitions={PARTITIONS}", f"--groups={GROUPS}")
    books = Books()
    seen: dict[str, list[Decimal]] = {each: [] for each in WATCHED}
    async with AsyncWalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        for account_id in ACCOUNTS:
            await client.open_account(account_id, "USD", overdraft_limit="unlimited")
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(watch(client, seen))
            await asyncio.to_thread(until, seen.values, all)
            for _ in range(BUSY_TRANSFERS // 500):
                await books.pay(client, [[BUSY, ACCOUNTS[0]]] * 500, "\N{MONEY BAG}" * 140)

            killing = tasks.create_task(asyncio.to_thread(kill_in_turn, stack, bucket))
            rng = Random(1)
            while not killing.done():
                await books.pay(client, [rng.sample(ACCOUNTS, 2) for _ in range(100)], "order")
                await asyncio.wait([killing], timeout=1)  # the backup's processes have low priority

            await asyncio.to_thread(
                until, seen.items, lambda items: all(len(it) > books.changes[n] for n, it in items)
            )
            watching.cancel()
    for account_id, balances in seen.items():
        assert len(balances) == 1 + books.changes[account_id]
        assert balances[-1] == books.balances[account_id]
    await_cut(bucket)
    until((stack.data / "logs/copier-3.log").read_text, lambda text: " published" in text)
    assert any(each.startswith("EVT_31-") for each in bucket.prefix.folders()), "it has a part"
    stack.kill_everything()

    ewallet("verify", "--backup", bucket, **settings)
    ewallet("restore", bucket, "--supersede", "--data-dir", restored.data, **settings)
    await books.check(restored.configure(**settings).start(f"--groups={GROUPS}"))
    await_cut(bucket)
    restored.stop()

    ewallet("split", "--partitions", 2 * PARTITIONS, "--data-dir", restored.data, **settings)
    await books.check(restored.start("--groups=2"))
    await_cut(bucket)
    restored.kill_everything()
    ewallet("verify", "--backup", bucket, **settings)


async def complete(client: AsyncWalletClient, batch: Batch) -> None:
    while batch:
        statuses = [outcome["status"] async for outcome in client.transfer_batch(batch)]
        assert set(statuses) <= {"completed", "pending"}
        batch = [each for each, status in zip(batch, statuses, strict=True) if status == "pending"]


async def watch(client: AsyncWalletClient, seen: dict[str, list[Decimal]]) -> None:
    """Record each account's first balance and every change, which must follow from the last."""
    async with client.subscribe(*seen) as live:
        async for update in live:
            balances = seen[update["account_id"]]
            if update["type"] == "change":
                assert abs(Decimal(update["balance"]) - balances[-1]) == Decimal(update["amount"])
            if update["type"] == "change" or not balances:
                balances.append(Decimal(update["balance"]))


def kill_in_turn(stack: Stack, bucket: Bucket) -> None:
    """Kill processes by their last argument. The backup service's is `run`."""
    await_cut(bucket)
    for victims in (["--copier=3"], ["run", "writer"], ["--copier=0", "--copier=2", "writer"]):
        for victim in victims:
            kill(stack, victim)
        await_cut(bucket)


def kill(stack: Stack, last_argument: str) -> None:
    def matching() -> list[int]:
        return [pid for pid in stack.children() if last_argument in command_of(pid)[-1:]]

    os.kill(min(until(matching, bool)), signal.SIGKILL)


def await_cut(bucket: Bucket) -> None:
    """Wait until copiers have stored a cut with all that has been acknowledged."""

    def taken_ms() -> int:
        for timeline in timelines_with_cuts(bucket)[-1:]:
            cut = load_cut(bucket, timeline, cut_numbers(bucket, timeline)[-1], None)
            if cut.tails:
                return cut.taken_ms
        return 0

    now_ms = unix_ms()
    until(taken_ms, lambda at_ms: at_ms > now_ms)
