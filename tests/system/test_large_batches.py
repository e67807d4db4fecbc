"""A batch can be as large as the documentation says."""

import asyncio
import random
from decimal import Decimal
from io import BytesIO
from pathlib import Path

import aiohttp
import pyarrow as pa
import pytest

from contracts.limits import ARROW_TRANSFERS_DEFAULT, FRAME_BYTES_MAX
from contracts.subjects import journal_stream
from ewallet_client import AsyncWalletClient
from ewallet_client.types import AccountState
from proxy.http.whole_response import ARROW
from tests.support.journal_files import stream_folders
from tests.system.bank import PATIENT, STALL_S_MAX
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack, read_stream

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def test_a_hundred_thousand_transfers_are_made_with_one_request(stack: Stack) -> None:
    """The batch is too large for one message, and for one processing round."""
    count, staff = ARROW_TRANSFERS_DEFAULT, [f"staff-{number}" for number in range(10)]
    table = pa.table(
        {
            "transaction_id": [f"may-{number}-{'x' * 20}" for number in range(count)],
            "from_account_id": pa.array(["payroll"] * count).dictionary_encode(),
            "to_account_id": [staff[number % len(staff)] for number in range(count)],
            "amount_minor": [1] * count,
            "currency": pa.array(["USD"] * count).dictionary_encode(),
        }
    )
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    content = aiohttp.BytesIOPayload(BytesIO(sink.getvalue()), content_type=ARROW)
    async with AsyncWalletClient(stack.start().url, timeout_s=STALL_S_MAX) as client:
        await client.open_account("payroll", "USD", "1000.00")
        for name in staff:
            await client.open_account(name, "USD")
        address = f"{stack.url}/wallet/transfers"
        async with aiohttp.request("POST", address, data=content, headers=PATIENT) as response:
            outcomes = pa.ipc.open_stream(await response.read()).read_all()
        assert outcomes["status"].unique().to_pylist() == ["completed"]
        assert outcomes["transaction_id"].equals(table["transaction_id"])
        assert (await client.account("payroll"))["balance"] == "-1000.00"
        assert (await client.account(staff[-1]))["balance"] == "100.00"


LARGE = 200_000
ACCOUNTS = [f"user-{number}" for number in range(2_000)]
OVERDRAFT_MINOR = 30_000
"""Enough for most of an account's payments, so that the order decides the others."""


def payments(prefix: str, accounts: list[str]) -> pa.Table:
    """Return a large table of random payments, with more bytes than the default limit allows."""
    rng = random.Random(prefix)
    pairs = [rng.sample(accounts, 2) for _ in range(LARGE)]
    return pa.table(
        {
            "transaction_id": [f"{prefix}-{number:050}" for number in range(LARGE)],
            "from_account_id": [payer for payer, _ in pairs],
            "to_account_id": [payee for _, payee in pairs],
            "amount_minor": rng.choices(range(1, 2_000), k=LARGE),
            "currency": ["USD"] * LARGE,
        }
    )


async def pay_and_compare_with_serial_order(
    client: AsyncWalletClient, table: pa.Table, balances: dict[str, int]
) -> None:
    """Send a table as one request. `balances` are in minor units, and are brought up to date."""
    outcomes = [each async for each in client.transfer_batch(table, batch_size=LARGE)]
    assert {each["status"] for each in outcomes} == {"completed", "rejected"}
    for row, outcome in zip(table.to_pylist(), outcomes, strict=True):
        assert outcome["transaction_id"] == row["transaction_id"]
        if balances[row["from_account_id"]] + OVERDRAFT_MINOR < row["amount_minor"]:
            assert outcome.get("code") == "insufficient_funds"
            continue
        assert outcome["status"] == "completed"
        balances[row["from_account_id"]] -= row["amount_minor"]
        balances[row["to_account_id"]] += row["amount_minor"]
    listed = await all_accounts(client)
    assert {each["account_id"]: int(Decimal(each["balance"]) * 100) for each in listed} == balances


async def all_accounts(client: AsyncWalletClient) -> list[AccountState]:
    page = await client.accounts(limit=500)
    listed = page["accounts"]
    while token := page["next_page_token"]:
        page = await client.accounts(limit=500, page_token=token)
        listed += page["accounts"]
    return listed


async def open_accounts(client: AsyncWalletClient) -> dict[str, int]:
    terms = {"currency": "USD", "overdraft_limit": str(OVERDRAFT_MINOR // 100)}
    await client.open_accounts([{"account_id": name, **terms} for name in ACCOUNTS])
    return dict.fromkeys(ACCOUNTS, 0)


async def has_rejected_a_size(stack: Stack) -> bool:
    async with aiohttp.request("GET", f"{stack.url}/metrics") as response:
        return '"413"' in await response.text()


@pytest.mark.nightly
async def test_larger_requests_keep_the_serial_order_while_a_writer_is_killed(stack: Stack) -> None:
    stack.configure(EWALLET_PARTITIONS="4", EWALLET_ARROW_TRANSFERS=str(LARGE)).start()
    async with AsyncWalletClient(stack.url, timeout_s=5 * STALL_S_MAX) as client:
        balances = await open_accounts(client)
        table = payments("all", ACCOUNTS)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(pay_and_compare_with_serial_order(client, table, balances))
            while (await client.account(ACCOUNTS[0]))["balance"] == "0.00":  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            stack.kill_all("writer")
            assert not any(balances.values()), "the request ended before the writer did"

        listed = await all_accounts(client)
        local = [each["account_id"] for each in listed if each["partition"] == 0]
        await pay_and_compare_with_serial_order(client, payments("local", local), balances)
    assert not await has_rejected_a_size(stack)


@pytest.mark.nightly
async def test_a_request_that_is_too_large_is_paid_in_parts_in_serial_order(stack: Stack) -> None:
    async with AsyncWalletClient(stack.start().url, timeout_s=STALL_S_MAX) as client:
        balances = await open_accounts(client)
        table = payments("all", ACCOUNTS)
        await pay_and_compare_with_serial_order(client, table, balances)
    assert await has_rejected_a_size(stack)


@pytest.mark.nightly
async def test_large_frames_survive_a_killed_writer_a_restore_and_a_split(
    stack: Stack, tmp_path: Path
) -> None:
    """Ids of 33 characters make each frame almost as long as a NATS message may be."""
    count = ARROW_TRANSFERS_DEFAULT
    table = pa.table(
        {
            "transaction_id": [f"t{row:032}" for row in range(count)],
            "from_account_id": ["payroll"] * count,
            "to_account_id": [ACCOUNTS[row % len(ACCOUNTS)] for row in range(count)],
            "amount_minor": [300] * count,
            "currency": ["USD"] * count,
        }
    )

    async def pay(client: AsyncWalletClient) -> None:
        outcomes = [each async for each in client.transfer_batch(table, batch_size=count)]
        assert {each["status"] for each in outcomes} == {"completed"}
        assert (await client.account("payroll"))["balance"] == "-300000.00"

    async with AsyncWalletClient(stack.start().url, timeout_s=5 * STALL_S_MAX) as client:
        await open_accounts(client)
        await client.open_account("payroll", "USD", "1000000.00")
        cursor = (await client.events(limit=1))["cursor"]
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(pay(client))
            while (await client.account("payroll"))["balance"] == "0.00":  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            stack.kill_all("writer")
        await pay(client)  # a retry, whose duplicates overfill the frames

        completed_count = 0
        while completed_count == 0:
            page = await client.events(cursor, limit=500)
            cursor = page["cursor"]
            completed_count = sum(each["type"] == "transfer_completed" for each in page["events"])
    stack.stop()
    (journal,) = stream_folders(stack.data / "nats", journal_stream(0))
    assert max(len(record.payload) for record in read_stream(journal)) > 0.9 * FRAME_BYTES_MAX

    restored = Stack(tmp_path / "restored")
    try:
        secret = {"EWALLET_BACKUP_SECRET_FILE": str(stack.data / "backup-secret")}
        ewallet("restore", stack.data / "backup", "--data-dir", restored.data, **secret)
        ewallet("split", "--partitions", 2, "--data-dir", restored.data)
        async with AsyncWalletClient(
            restored.keep().start().url, timeout_s=5 * STALL_S_MAX
        ) as client:
            await pay(client)
        verified = restored.verify()
        assert verified.returncode == 0, verified.stdout
    finally:
        restored.end()
