"""A file whose lines fund each other keeps its order while processes are killed."""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from typing import Final

import pyarrow as pa
import pytest

from contracts.limits import PAGE_ENTRIES_MAX
from contracts.money import format_amount
from ewallet_client import AsyncWalletClient, WalletError
from tests.system.bank import RETRY_S, STALL_S_MAX
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.faults]

ACCOUNTS: Final = [f"user-{number}" for number in range(1_000)]

Line = tuple[str, str, int]


@pytest.mark.parametrize(
    ("partitions", "request_lines", "deaths"),
    [(1, 20_000, ["writer", "writer"]), (4, 3_000, ["writer", "reader", "nats-server", "proxy"])],
    ids=["one partition", "four partitions"],
)
async def test_a_file_has_the_outcomes_of_paying_it_line_by_line_whichever_process_dies(
    stack: Stack, partitions: int, request_lines: int, deaths: list[str]
) -> None:
    """Each request needs several frames."""
    lines = _lines(len(deaths), request_lines)
    tables = _table(lines).to_batches(request_lines)
    expected, balances = _pay_line_by_line(lines)
    assert 0.1 < expected.count("rejected") / len(lines) < 0.5
    stack.configure(EWALLET_PARTITIONS=str(partitions), EWALLET_WRITERS="2").start()
    async with AsyncWalletClient(stack.url, timeout_s=2 * STALL_S_MAX) as client:
        await client.open_account("issuer", "USD", "100000.00")
        for at in range(0, len(ACCOUNTS), 50):
            ids = ["marker", *ACCOUNTS[at : at + 50]]
            await asyncio.gather(*(client.open_account(each, "USD") for each in ids))
        killing = asyncio.create_task(_kill_during_requests(stack, client, deaths))
        statuses = [each["status"] async for each in client.transfer_batch(tables)]
        await killing
        found = await _balances(client)
    wrong = [index for index, status in enumerate(statuses) if status != expected[index]]
    assert not wrong, f"{len(wrong)} lines differ: {Counter(statuses[index] for index in wrong)}"
    assert found == {each: format_amount(minor, "USD") for each, minor in balances.items()}


async def _kill_during_requests(stack: Stack, client: AsyncWalletClient, deaths: list[str]) -> None:
    """Kill a process as soon as the first line of each request has been paid."""
    for count, role in enumerate(deaths, 1):
        paid = 0
        while paid < count:
            with suppress(WalletError):
                paid = int((await client.account("marker"))["balance"].replace(".", ""))
            await asyncio.sleep(RETRY_S / 10)
        stack.kill(role)


async def _balances(client: AsyncWalletClient) -> dict[str, str]:
    balances, token = dict[str, str](), None
    while True:
        page = await client.accounts(limit=PAGE_ENTRIES_MAX, page_token=token)
        balances |= {each["account_id"]: each["balance"] for each in page["accounts"]}
        if (token := page["next_page_token"]) is None:
            return balances


def _lines(requests: int, request_lines: int) -> list[Line]:
    """Return lines that fund the accounts, then random ones. Some pay a missing account."""
    rng = random.Random(0)
    lines = [("issuer", each, rng.randint(100, 1_000)) for each in ACCOUNTS]
    while len(lines) < requests * request_lines:
        payer, payee = rng.sample(ACCOUNTS, 2)
        lines.append((payer, "nobody" if rng.random() < 0.01 else payee, rng.randint(1, 500)))
    lines[::request_lines] = [("issuer", "marker", 1)] * requests
    return lines


def _pay_line_by_line(lines: list[Line]) -> tuple[list[str], dict[str, int]]:
    statuses, balances = [], dict.fromkeys([*ACCOUNTS, "issuer", "marker"], 0)
    for payer, payee, amount_minor in lines:
        is_paid = payee in balances and (payer == "issuer" or balances[payer] >= amount_minor)
        statuses.append("completed" if is_paid else "rejected")
        if is_paid:
            balances[payer] -= amount_minor
            balances[payee] += amount_minor
    return statuses, balances


def _table(lines: list[Line]) -> pa.Table:
    payers, payees, amounts_minor = zip(*lines, strict=True)
    return pa.table(
        {
            "transaction_id": [f"line-{index}" for index in range(len(lines))],
            "from_account_id": payers,
            "to_account_id": payees,
            "amount_minor": amounts_minor,
            "currency": ["USD"] * len(lines),
        }
    )
