"""A live balance shows only states that existed, whether it is pushed or replayed."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.proxy.live.live_wallet import LiveWallet, Socket, run_live_wallet

pytestmark = pytest.mark.server


@pytest.fixture(params=[1, 4], ids=["one partition", "four partitions"])
async def wallet(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[LiveWallet]:
    """Ann has 100.00, of which 80.00 are in the hold `old`."""
    async with run_live_wallet(tmp_path, request.param) as wallet:
        await wallet.pay("ann", "top-up", "100.00")
        await send(wallet, "PUT", "accounts/ann/holds/old", amount="80.00")
        yield wallet


async def send(wallet: LiveWallet, method: str, path: str, **body: object) -> None:
    async with wallet.client.request(method, f"/wallet/{path}", json=body) as response:
        assert response.status in {200, 201}, await response.text()


async def replayed(wallet: LiveWallet, cursor: str) -> list[dict[str, Any]]:
    """Return Ann's changes after a cursor."""
    changes = []
    async with wallet.socket() as socket:
        message = await socket.subscribe("ann", cursor)
        while message["type"] == "change":
            changes.append(message)
            message = await socket.hear()
    return changes


async def changes_until(socket: Socket, kind: str) -> list[dict[str, Any]]:
    changes = [await socket.hear()]
    while changes[-1].get("kind") != kind:
        changes.append(await socket.hear())
    return [each for each in changes if each["type"] == "change"]


async def test_both_changes_of_a_replacement_show_the_final_amounts(wallet: LiveWallet) -> None:
    async with wallet.socket() as socket:
        before = await socket.subscribe("ann")
        await send(wallet, "PUT", "accounts/ann/holds/new", amount="90.00", replaces="old")
        void, hold = await changes_until(socket, "hold")
    assert [(each["kind"], each["amount"], each["available"]) for each in (void, hold)] == [
        ("void", "80.00", "10.00"),
        ("hold", "90.00", "10.00"),
    ]
    assert await replayed(wallet, before["cursor"]) == [void, hold]
    assert await replayed(wallet, void["cursor"]) == [hold]


@pytest.mark.parametrize(("amount", "available"), [("50.00", "50.00"), ("130.00", "-30.00")])
async def test_a_forced_capture_never_shows_its_hold_as_released_before_it_pays(
    wallet: LiveWallet, amount: str, available: str
) -> None:
    capture = {"from_account_id": "ann", "to_account_id": "bob", "hold_id": "old", "force": True}
    async with wallet.socket() as socket:
        before = await socket.subscribe("ann")
        await send(
            wallet, "POST", "transfer", **capture, amount=amount, currency="USD", transaction_id="t"
        )
        changes = await changes_until(socket, "capture")
    assert {each["available"] for each in changes} == {available}
    assert await replayed(wallet, before["cursor"]) == changes


async def test_a_replayed_change_has_the_overdraft_limit_of_its_time(wallet: LiveWallet) -> None:
    cursor = await wallet.cursor()
    for number, limit in enumerate(["500.00", "50.00"]):
        await wallet.pay("ann", f"before-{number}")
        await send(wallet, "PATCH", "accounts/ann", overdraft_limit=limit)
    await wallet.pay("ann", "after")
    changes = await replayed(wallet, cursor)
    assert [each["available"] for each in changes] == ["21.00", "522.00", "73.00"]
