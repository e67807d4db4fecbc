"""A change to an account whose response is lost, against a real wallet."""

import asyncio

import pytest

from ewallet_client import AsyncWalletClient, UnknownOutcomeError
from tests.client.relay import run_relay
from tests.client.scripted_server import DEADLINE_S
from tests.proxy.conftest import run_wallet

pytestmark = pytest.mark.server


async def test_a_change_whose_response_was_lost_does_not_undo_a_later_one() -> None:
    async with (
        asyncio.timeout(DEADLINE_S),
        run_wallet() as wallet,
        run_relay(wallet.url) as relay,
        AsyncWalletClient(wallet.url) as investigator,
        AsyncWalletClient(relay.url, timeout_s=DEADLINE_S) as client,
    ):
        await investigator.open_account("ann", "USD")
        relay.is_silent = True
        change = asyncio.create_task(client.change_account("ann", owner="shop", status="open"))
        while (await investigator.account("ann"))["owner"] != "shop":
            assert not change.done()
        await investigator.change_account("ann", status="frozen")
        relay.is_silent = False
        relay.cut()
        await asyncio.wait([change])
        assert (await investigator.account("ann"))["status"] == "frozen"
        assert isinstance(change.exception(), UnknownOutcomeError)
