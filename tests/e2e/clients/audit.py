"""Checks that the wallet recorded every outcome that its clients received, exactly once."""

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import Any, Final

import aiohttp

from tests.e2e.clients.costs import IdempotencyKey
from tests.e2e.clients.history import Line, Outcome, Statement, Transfer
from tests.e2e.clients.load import CLIENTS, PacedBank
from tests.e2e.clients.order import violations
from tests.system.bank import ACCOUNTS, RETRY_S, minor

PAGE: Final = 500
RETRIES: Final = 100
"""Number of transfers per load that are retried after they finished."""
SHOWN_MAX: Final = 20
LAG_S_MAX: Final = 10.0
"""How long one reader may lag behind another."""
RECORD_S_MAX: Final = 120.0
"""Hang guard."""
_DISCONNECTS_MAX: Final = 5


async def check(session: aiohttp.ClientSession, bank: PacedBank) -> None:
    """Check every account, and each transfer of the current load."""
    await check_load(session, bank)
    assert bank.cost.lost == 0
    await check_order(session, bank)


async def check_load(session: aiohttp.ClientSession, bank: PacedBank) -> None:
    """Retry the abandoned transfers, and compare all records with the responses."""
    await few_at_a_time(find_out(session, bank, transfer) for transfer in bank.left)
    new = sorted(bank.resolved_in_this_load())
    await few_at_a_time(check_recorded(session, bank, name) for name in new)
    await few_at_a_time(check_retry(session, bank, name) for name in new[-RETRIES:])
    for _, cost in bank.costs:
        cost.resolved = len(cost.unsure & bank.verified)
        open_ended = sorted(cost.unsure - bank.verified)
        assert not open_ended, f"{open_ended}: their outcome is not known; {dict(cost.errors)}"


async def check_order(session: aiohttp.ClientSession, bank: PacedBank) -> None:
    """Check that all responses fit one order in real time, and that no money is lost or held."""
    for account in ACCOUNTS:
        bank.history.statements[account] = await whole_statement(session, bank, account)
    found = violations(bank.history)
    assert not found, "\n".join([f"{len(found)} violations", *found[:SHOWN_MAX]])
    total = 0
    for account, each in bank.history.statements.items():
        shown = minor((await get(session, f"{bank.url}/wallet/accounts/{account}"))["balance"])
        assert shown == (each.lines[-1].balance_minor if each.lines else 0)
        total += shown
    assert total == 0
    await bank.market.check(session)


async def find_out(session: aiohttp.ClientSession, bank: PacedBank, transfer: Transfer) -> None:
    """Retry an abandoned transfer until it has an outcome."""
    body, protocol = bank.sent[transfer.name]
    async with asyncio.timeout(RECORD_S_MAX):
        outcome = await bank.retry(session, body, protocol)
    bank.note(transfer, outcome)
    bank.reported[transfer.name] = outcome


async def find_record(
    session: aiohttp.ClientSession, bank: PacedBank, name: IdempotencyKey
) -> dict[str, Any] | None:
    """Return a transfer's record, or None. Retry while no reader responds."""
    path, clock = f"/wallet/accounts/{name[0]}/transfers/{name[1]}", asyncio.get_running_loop().time
    lag_ends_s = clock() + LAG_S_MAX
    async with asyncio.timeout(RECORD_S_MAX):
        while True:
            async with await _send_get(session, f"{bank.url}{path}") as response:
                if response.status == 200:
                    record: dict[str, Any] = await response.json(content_type=None)
                    return record
                if response.status == 404 and clock() > lag_ends_s:
                    return None
            await asyncio.sleep(RETRY_S)


def outcome_of(record: dict[str, Any]) -> Outcome:
    """Return the outcome that a finished transfer's record names."""
    is_accepted = record["status"] == "completed"
    return Outcome(
        is_accepted=is_accepted,
        partition=record["partition"],
        sequence=record["sequence"],
        balance_minor=minor(record["balance"]) if is_accepted else 0,
        reason="" if is_accepted else record["code"],
    )


async def check_recorded(
    session: aiohttp.ClientSession, bank: PacedBank, name: IdempotencyKey
) -> None:
    """Check that the record of a transfer equals the response to its client."""
    reported = bank.reported[name]
    recorded = await find_record(session, bank, name) or {}
    if reported["http"] == 201:
        members = ("status", "balance", "sequence", "partition", "completed_at")
        is_kept = all(recorded.get(member) == reported[member] for member in members)
    else:
        is_kept = (recorded.get("status"), recorded.get("code")) == ("rejected", reported["code"])
        if is_kept:  # the response names no sequence
            bank.history.transfers[name].reported = outcome_of(recorded)
    if is_kept:
        bank.verified.add(name)
    else:
        bank.cost.lost += 1
        bank.errors[f"lost {name}: reported {reported}, recorded {recorded}"] += 1


async def check_retry(
    session: aiohttp.ClientSession, bank: PacedBank, name: IdempotencyKey
) -> None:
    """Check that a retry replays the original response.

    `to_sequence` may be null in either response, if the payee's reader was lagging.
    """
    body, protocol = bank.sent[name]
    responses = [bank.reported[name], await bank.retry(session, body, protocol)]
    if None in [each.get("to_sequence") for each in responses]:
        responses = [each | {"to_sequence": None} for each in responses]
    first, again = responses
    assert again == first, (first, again)


async def whole_statement(
    session: aiohttp.ClientSession, bank: PacedBank, account: str
) -> Statement:
    """Return an account's statement, as new as the newest response that any client got."""
    shown = await get(session, f"{bank.url}/wallet/accounts/{account}")
    known = bank.known.get(shown["partition"], 0)
    lines = await statement(session, bank.url, account, min_sequence=known)
    signs = {"debit": -1, "credit": 1}
    return Statement(
        partition=shown["partition"],
        overdraft_minor=minor(shown["overdraft_limit"]),
        lines=[
            Line(
                line["sequence"],
                line["transaction_id"],
                signs[line["direction"]] * minor(line["amount"]),
                minor(line["balance"]),
            )
            for line in reversed(lines)
        ],
    )


async def statement(
    session: aiohttp.ClientSession, url: str, account: str, *, min_sequence: int = 0
) -> list[dict[str, Any]]:
    """Return all entries of an account, newest first."""
    lines: list[dict[str, Any]] = []
    consumer = ""
    path = f"/wallet/accounts/{account}/entries?limit={PAGE}&min_sequence={min_sequence}"
    while True:
        page = await get(session, f"{url}{path}{consumer}")
        lines += page["entries"]
        if page["next_page_token"] is None:
            return lines
        consumer = f"&page_token={page['next_page_token']}"


async def get(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    """Return a document, which must exist."""
    async with await _send_get(session, url) as response:
        assert response.status == 200, f"{url}: {response.status} {await response.text()}"
        document: dict[str, Any] = await response.json()
        return document


async def _send_get(session: aiohttp.ClientSession, url: str) -> aiohttp.ClientResponse:
    """Send a read, and repeat it a few times if its connection is closed before the response.

    A host that loses power leaves dead connections in the load balancer's pool. Each fails one
    request after the host's return, and the load balancer then closes that client's connection.
    """
    for _ in range(_DISCONNECTS_MAX):
        with suppress(aiohttp.ServerDisconnectedError, aiohttp.ClientOSError):
            return await session.get(url)
        await asyncio.sleep(RETRY_S)
    return await session.get(url)


async def few_at_a_time(checks: Iterable[Awaitable[None]]) -> None:
    """Await all checks, as many at a time as there are clients."""
    semaphore = asyncio.Semaphore(CLIENTS)

    async def one(check: Awaitable[None]) -> None:
        async with semaphore:
            await check

    await asyncio.gather(*map(one, checks))
