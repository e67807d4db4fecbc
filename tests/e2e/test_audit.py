"""The audit either resolves the outcome of every transfer or fails. No cluster is started."""

from collections.abc import AsyncIterator, Collection
from contextlib import nullcontext
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from tests.e2e.clients.audit import check_load, check_retry
from tests.e2e.clients.history import Interval, Transfer
from tests.e2e.clients.load import PacedBank, connected

pytestmark = [pytest.mark.server, pytest.mark.slow]


class LittleWallet:
    """Accepts every transfer, and may forget the records of some."""

    def __init__(self, forgotten: Collection[str] = ()) -> None:
        self._forgotten = forgotten
        self.responses: dict[str, dict[str, Any]] = {}

    async def transfer(self, request: web.Request) -> web.Response:
        name = (await request.json())["transaction_id"]
        sequence = len(self.responses) + 1
        response = {
            "status": "completed",
            "balance": "1.00",
            "sequence": sequence,
            "partition": 0,
            "completed_at": sequence,
        }
        return web.json_response(self.responses.setdefault(name, response), status=201)

    async def record(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        if name in self._forgotten or name not in self.responses:
            return web.json_response({}, status=404)
        return web.json_response(self.responses[name])

    async def start(self) -> tuple[web.AppRunner, str]:
        """Return the runner to clean up, and the address."""
        app = web.Application()
        app.router.add_post("/wallet/transfer", self.transfer)
        app.router.add_get("/wallet/accounts/{payer}/transfers/{name}", self.record)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        host, port = runner.addresses[0][:2]
        return runner, f"http://{host}:{port}"


@pytest.fixture
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    async with connected() as session:
        yield session


def sent(bank: PacedBank, name: str) -> Transfer:
    """Return a transfer whose first request ended without an outcome."""
    transfer = Transfer("ann", "ben", name, 100, Interval(0.0))
    body = {"from_account_id": "ann", "transaction_id": name}
    bank.sent[transfer.name] = body, "choreography"
    bank.cost.unsure.add(transfer.name)
    return transfer


def bank_at(url: str) -> PacedBank:
    bank = PacedBank(url)
    bank.begin()
    return bank


async def test_an_abandoned_transfer_is_retried_and_resolved(
    session: aiohttp.ClientSession,
) -> None:
    runner, url = await LittleWallet().start()
    bank = bank_at(url)
    left = sent(bank, f"{bank.prefix}-left")
    bank.left.append(left)
    await check_load(session, bank)
    assert (bank.cost.resolved, bank.cost.lost) == (1, 0)
    assert left.reported is not None
    assert left.reported.is_accepted
    await runner.cleanup()


async def test_a_transfer_whose_record_is_missing_is_not_resolved(
    session: aiohttp.ClientSession,
) -> None:
    bank = bank_at("")
    name = f"{bank.prefix}-left"
    runner, bank.url = await LittleWallet(forgotten=[name]).start()
    bank.left.append(sent(bank, name))
    with pytest.raises(AssertionError, match="outcome is not known"):
        await check_load(session, bank)
    assert (bank.cost.resolved, bank.cost.lost) == (0, 1)
    await runner.cleanup()


async def test_a_transfer_that_no_client_came_back_for_is_not_resolved(
    session: aiohttp.ClientSession,
) -> None:
    runner, url = await LittleWallet().start()
    bank = bank_at(url)
    sent(bank, f"{bank.prefix}-forgotten")
    with pytest.raises(AssertionError, match="outcome is not known"):
        await check_load(session, bank)
    await runner.cleanup()


@pytest.mark.parametrize(("changed", "is_same"), [("to_sequence", True), ("sequence", False)])
async def test_a_replayed_response_may_lack_only_the_payees_sequence(
    session: aiohttp.ClientSession, changed: str, *, is_same: bool
) -> None:
    runner, url = await LittleWallet().start()
    bank = bank_at(url)
    sent(bank, "t")
    body, protocol = bank.sent["ann", "t"]
    bank.reported["ann", "t"] = await bank.retry(session, body, protocol) | {changed: 7}
    with nullcontext() if is_same else pytest.raises(AssertionError):
        await check_retry(session, bank, ("ann", "t"))
    await runner.cleanup()


@pytest.mark.parametrize("is_lost", [False, True], ids=["gained", "lost"])
async def test_a_replayed_response_neither_gains_nor_loses_the_mark_of_a_decision(
    session: aiohttp.ClientSession, *, is_lost: bool
) -> None:
    unmarked = {"code": "insufficient_funds"}
    marked = unmarked | {"decided": True}
    first, again = (marked, unmarked) if is_lost else (unmarked, marked)
    wallet = LittleWallet()
    wallet.responses["t"] = again
    runner, url = await wallet.start()
    bank = bank_at(url)
    sent(bank, "t")
    bank.reported["ann", "t"] = first | {"http": 201}
    with pytest.raises(AssertionError):
        await check_retry(session, bank, ("ann", "t"))
    await runner.cleanup()
