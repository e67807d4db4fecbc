"""What the client reports of a payment is what the wallet has said about it."""

import asyncio
from collections.abc import AsyncIterator
from decimal import Decimal
from functools import partial
from uuid import uuid4

import pyarrow as pa
import pytest

from ewallet_client import (
    AsyncWalletClient,
    ConflictError,
    RejectedError,
    UnavailableError,
    UnknownOutcomeError,
)
from ewallet_client.types import LegRequest, RefundOf
from proxy.access.authentication import Authenticator
from proxy.access.identity import Scope
from tests.client.relay import run_relay
from tests.proxy.access.issuer import key_for
from tests.proxy.conftest import HttpWallet, run_wallet

pytestmark = pytest.mark.server


@pytest.fixture
async def wallet() -> AsyncIterator[HttpWallet]:
    """A wallet with the accounts `shop`, which may owe 100.00 USD, and `ann`."""
    async with run_wallet() as served:
        await served.open("shop", overdraft="100.00")
        await served.open("ann")
        yield served


def leg(payer: str, payee: str, usd: str) -> LegRequest:
    return {"from_account_id": payer, "to_account_id": payee, "amount": usd, "currency": "USD"}


async def test_every_kind_of_write_learns_its_rejection_after_a_lost_response(
    wallet: HttpWallet,
) -> None:
    async with run_relay(wallet.url) as relay, AsyncWalletClient(relay.url) as client:
        for code, write in (
            ("insufficient_funds", partial(client.transfer, "ann", "shop", "1", "USD", "a")),
            ("insufficient_funds", partial(client.transaction, [leg("ann", "shop", "1")], "b")),
            ("insufficient_funds", partial(client.place_hold, "ann", "c", "1")),
            ("hold_not_found", partial(client.void_hold, "ann", "d")),
            ("account_exists", partial(client.open_account, "ann", "EUR")),
        ):
            relay.cut_in = 0
            with pytest.raises(RejectedError, match=code):
                await write()
            assert relay.cut_in == -1, "the first response was lost"


async def test_every_kind_of_write_learns_of_its_conflict_after_a_lost_response(
    wallet: HttpWallet,
) -> None:
    async with run_relay(wallet.url) as relay, AsyncWalletClient(relay.url) as client:
        await client.transfer("shop", "ann", "1", "USD", "a")
        await client.place_hold("shop", "a", "1")
        for write in (
            partial(client.transfer, "shop", "ann", "2", "USD", "a"),
            partial(client.transaction, [leg("shop", "ann", "2")], "a"),
            partial(client.place_hold, "shop", "a", "2"),
        ):
            relay.cut_in = 0
            with pytest.raises(ConflictError):
                await write()
            assert relay.cut_in == -1, "the first response was lost"


async def test_a_conflict_in_a_batch_has_its_own_status_and_holds_up_no_other_transfer(
    wallet: HttpWallet,
) -> None:
    route = {"from_account_id": "shop", "to_account_id": "ann", "currency": "USD"}
    rows = [{**route, "transaction_id": each, "amount": "2"} for each in "ab"]
    table = pa.Table.from_pylist(
        [{**route, "transaction_id": each, "amount_minor": 200} for each in "ac"]
    )
    async with AsyncWalletClient(wallet.url) as client:
        await client.transfer("shop", "ann", "1", "USD", "a")
        for batch in (rows, table):
            statuses = [each["status"] async for each in client.transfer_batch(batch)]
            assert statuses == ["conflict", "completed"]


async def test_a_rejection_that_no_writer_has_decided_lacks_the_mark(wallet: HttpWallet) -> None:
    async with AsyncWalletClient(wallet.url) as client:
        for code, call in (
            ("invalid_request", partial(client.transfer, "ann", "shop", "-1", "USD", "a")),
            ("hold_not_found", partial(client.hold, "ann", "b")),
        ):
            with pytest.raises(RejectedError, match=code) as rejected:
                await call()
            assert rejected.value.problem is not None
            assert "decided" not in rejected.value.problem


async def test_a_retry_with_a_key_that_lacks_a_scope_does_not_call_the_payment_rejected() -> None:
    old_key, old_stored = key_for("platform", *Scope)
    new_key, new_stored = key_for("platform", Scope.TRANSFER, key_id="rotated")
    authenticator = Authenticator()
    authenticator.use_keys([old_stored, new_stored])
    async with (
        run_wallet(authenticator=authenticator) as wallet,
        run_relay(wallet.url) as relay,
        AsyncWalletClient(wallet.url, key=old_key) as old,
        AsyncWalletClient(relay.url, key=new_key) as new,
    ):
        await old.open_account("ann", "USD", "100", owner="ann")
        await old.open_account("shop", "USD")
        await old.transfer("ann", "shop", "1", "USD", "paid")
        relay.cut_in = 0
        with pytest.raises(UnknownOutcomeError, match="account_not_owned"):
            await new.transfer("ann", "shop", "1", "USD", "paid")


async def test_a_replay_says_so_because_its_balance_is_that_of_the_first_time(
    wallet: HttpWallet,
) -> None:
    async with AsyncWalletClient(wallet.url) as client:
        for write in (
            partial(client.transfer, "shop", "ann", "10", "USD", "a"),
            partial(client.transaction, [leg("shop", "ann", "10")], "b"),
            partial(client.place_hold, "shop", "c", "10"),
            partial(client.open_account, "bob", "USD"),
            partial(client.define_asset, "PTS", 0),
        ):
            first = await write()
            await client.transfer("shop", "ann", "5", "USD", uuid4().hex)
            assert "replayed" not in first
            assert await write() == {**first, "replayed": True}


async def test_each_call_of_a_shared_request_has_its_own_mark(wallet: HttpWallet) -> None:
    async with AsyncWalletClient(wallet.url, coalesce=True) as client:
        pay = partial(client.transfer, "shop", "ann", "1", "USD")
        await pay("old")
        results = await asyncio.gather(*map(pay, ("alone", "old", "new")))
    assert wallet.app.exporter.responses["/wallet/transfer/coalesced", 200] == 1
    assert [each.get("replayed") for each in results] == [None, True, None]


async def test_the_net_amount_of_a_payment_is_what_its_payer_has_not_got_back(
    wallet: HttpWallet,
) -> None:
    async with AsyncWalletClient(wallet.url) as client:
        await client.transfer("shop", "ann", "1", "USD", "spare")
        await client.transfer("shop", "ann", "10", "USD", "a")
        await client.transaction([*[leg("shop", "ann", "5")] * 2, leg("ann", "shop", "1")], "b")
        for paid_id in ("a", "b"):
            original = RefundOf(from_account_id="shop", transaction_id=paid_id)
            assert await client.net_amount("shop", paid_id) == 10
            for usd, left in (("9.95", "0.05"), ("0.05", "0.00")):
                await client.transfer("ann", "shop", usd, "USD", paid_id + usd, refund_of=original)
                assert str(await client.net_amount("shop", paid_id)) == left
        assert await client.net_amount("ann", "a9.95") == Decimal("9.95")

        with pytest.raises(RejectedError):
            await client.transfer("shop", "ann", "999", "USD", "rejected")
        assert await client.net_amount("shop", "rejected") == 0
        with pytest.raises(UnavailableError, match="transfer_not_found"):
            await client.net_amount("shop", "missing")
