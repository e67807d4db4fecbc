"""A rehearsal's copy serves reads, and rejects every write until it is kept."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pytest

from backup.service.finish import keep_restore, serve_finish_requests
from ewallet_client import AsyncWalletClient, WalletError
from infra.broker.restore_record import RestoreRecord, store_restore_record
from proxy.access.identity import Scope
from proxy.access.restore import RestoreWatch
from proxy.api.endpoints.table import ENDPOINTS
from rig.in_memory import DEADLINE_S, Services
from tests.backup.archived_wallet import SECRET
from tests.proxy.access.issuer import Issuer, authenticator_for, key_for
from tests.proxy.access.walk import ask, prepare, with_key
from tests.proxy.live.live_wallet import LiveWallet, serve_live

pytestmark = pytest.mark.server

KEY, STORED_KEY = key_for("bank", *Scope)
BANK: Final = with_key("bank", KEY)
BY_NAME: Final = {each.name: each for each in ENDPOINTS}
WRITES: Final = {
    "transfer",
    "transfer_batch",
    "transaction",
    "coalesced_transfers",
    "coalesced_transactions",
    "place_hold",
    "void_hold",
    "coalesced_holds",
    "coalesced_voids",
    "open_account",
    "open_accounts",
    "change_account",
    "coalesced_changes",
    "define_asset",
    "move_clock",
}


class Rehearsal(NamedTuple):
    world: Services
    wallet: LiveWallet
    issuer: Issuer

    def client(self) -> AsyncWalletClient:
        """Return a client that would retry beyond the test's deadline."""
        return AsyncWalletClient(self.wallet.url, key=KEY, timeout_s=2 * DEADLINE_S)

    async def get(self, path: str) -> str:
        async with self.wallet.client.get(path, headers=BANK.headers) as response:
            assert response.status == 200
            return await response.text()


@pytest.fixture
async def rehearsal(tmp_path: Path) -> AsyncIterator[Rehearsal]:
    issuer = Issuer(tmp_path)
    world = Services(tmp_path)
    authenticator = authenticator_for(issuer)
    authenticator.use_keys([STORED_KEY])
    async with (
        asyncio.timeout(DEADLINE_S),
        world.gateway() as gateway,
        world.reader(),
        world.writer(),
        serve_live(world, gateway, authenticator=authenticator) as wallet,
        asyncio.TaskGroup() as tasks,
    ):
        await prepare(wallet.client, BANK)
        await authenticator.authenticate(issuer.token())  # loads the JWKS, which `/readyz` needs
        await store_restore_record(world.connect(), RestoreRecord(is_rehearsal=True))
        authenticator.restore = RestoreWatch(world.connect())
        await authenticator.restore.load()
        watching = tasks.create_task(authenticator.restore.run())
        yield Rehearsal(world, wallet, issuer)
        watching.cancel()


async def test_every_write_is_rejected_and_everything_else_works(rehearsal: Rehearsal) -> None:
    names = BY_NAME.keys() - {"finish_restore"}
    outcomes = {
        name: (await ask(rehearsal.wallet.client, BANK, BY_NAME[name])).outcome for name in names
    }
    expected = BANK.expected() | dict.fromkeys(WRITES, "restore_not_kept")
    assert outcomes == {name: expected[name] for name in names}
    assert names > WRITES


async def test_a_token_gets_the_same_rejection_instead_of_one_that_it_would_retry(
    rehearsal: Rehearsal,
) -> None:
    token = rehearsal.issuer.token(scope=" ".join(Scope))
    customer = with_key("owner", token)
    for name in WRITES:
        response = await ask(rehearsal.wallet.client, customer, BY_NAME[name])
        assert (response.status, response.outcome) == (409, "restore_not_kept"), name


async def test_a_rejected_payment_is_undecided_and_pays_as_soon_as_the_copy_is_kept(
    rehearsal: Rehearsal,
) -> None:
    async with rehearsal.client() as client:
        with pytest.raises(WalletError, match="ewallet keep-restore") as rejected:
            await client.transfer("issuer", "ann", "1.00", "USD", "repeat")
        assert rejected.value.problem is not None
        assert "decided" not in rejected.value.problem

        await keep_restore(rehearsal.world.connect(), SECRET)
        paid = await client.transfer("issuer", "ann", "2.00", "USD", "repeat")
        assert paid["status"] == "completed"
        assert (await client.session())["restore"] == "unfinished"


async def test_the_client_gives_up_at_once_on_concurrent_payments_and_large_batches(
    rehearsal: Rehearsal,
) -> None:
    payment = {
        "from_account_id": "issuer",
        "to_account_id": "ann",
        "amount": "0.01",
        "currency": "USD",
    }
    rows = [payment | {"transaction_id": f"line-{number}"} for number in range(20_000)]
    async with rehearsal.client() as client:
        payments = (client.transfer("issuer", "ann", "1.00", "USD", str(n)) for n in range(50))
        errors = await asyncio.gather(*payments, return_exceptions=True)
        assert {getattr(each, "code", None) for each in errors} == {"restore_not_kept"}
        for batch in (rows, pa.Table.from_pylist(rows)):
            with pytest.raises(WalletError, match="restore_not_kept"):
                await anext(aiter(client.transfer_batch(batch)))


async def test_a_rehearsal_is_ready_and_says_what_it_is(rehearsal: Rehearsal) -> None:
    for path in ("/readyz", "/wallet/status"):
        assert "restore_not_kept" in await rehearsal.get(path)
    async with rehearsal.client() as client:
        session = await client.session()
        assert (session["restore"], session["is_rehearsal"]) == ("unfinished", True)
        await keep_restore(rehearsal.world.connect(), SECRET)
        assert "is_rehearsal" not in await client.session()
    assert "restore_unfinished" in await rehearsal.get("/readyz")


async def test_finishing_a_rehearsal_also_keeps_it(rehearsal: Rehearsal) -> None:
    await serve_finish_requests(rehearsal.world.connect(), SECRET)
    assert (await ask(rehearsal.wallet.client, BANK, BY_NAME["finish_restore"])).status == 200
    async with rehearsal.client() as client:
        paid = await client.transfer("issuer", "ann", "1.00", "USD", "new")
        assert paid["status"] == "completed"
        assert (await client.session())["restore"] == "finished"
