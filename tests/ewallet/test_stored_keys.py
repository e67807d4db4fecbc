"""In a wallet that waits for its backup, a change to the API keys succeeds once it is stored."""

import click
import pytest

from contracts.slot_map import SlotMap
from contracts.subjects import WALLET_STREAM
from ewallet.cli.operator.keys import add_key, remove_key
from infra.broker.port import Broker
from infra.broker.slot_map import ensure_slot_map
from infra.broker.stored_ends import LEASE_S, WAITING_MARK, StoredEnds, Wanted
from proxy.access.identity import Scope
from proxy.access.keys import ApiKey, make_key, read_keys
from tests.audit.export.exported import new_broker
from tests.backup.growing_wallet import SECRET
from tests.backup.stored_responder import Responder

pytestmark = pytest.mark.virtual_time

_, KEY = make_key("app", [Scope.READ], key_id="0a0b0c0d", secret=SECRET, now_s=1, expires_at=None)


class Backup(Responder):
    """Stores the keys on demand, until a test sets `on_demand` to None."""

    def __init__(self, broker: Broker) -> None:
        super().__init__({})
        self.keys: list[ApiKey] = []
        self.on_demand = self.store
        self._broker = broker

    async def store(self, _: Wanted) -> StoredEnds:
        revision = await self._broker.last_sequence(WALLET_STREAM)
        self.keys = await read_keys(self._broker)
        return StoredEnds({}, revision, LEASE_S)


async def wallet(*, waits: bool = True) -> tuple[Broker, Backup]:
    broker = new_broker(0)
    if waits:
        broker.server_name += WAITING_MARK
    await broker.ensure_streams(1)
    await ensure_slot_map(broker, SlotMap(1))
    return broker, Backup(broker)


async def test_the_backup_has_a_creation_and_a_revocation_when_they_succeed() -> None:
    broker, backup = await wallet()
    await backup.serve(broker)
    await add_key(broker, KEY, needs_authentication=False)
    assert backup.keys == [KEY]
    await remove_key(broker, KEY.key_id)
    assert backup.keys == []


@pytest.mark.parametrize("responds", [True, False])
async def test_a_creation_that_is_not_stored_leaves_no_key(*, responds: bool) -> None:
    broker, backup = await wallet()
    backup.on_demand = None
    if responds:
        await backup.serve(broker)
    with pytest.raises(click.ClickException, match="No key was created"):
        await add_key(broker, KEY, needs_authentication=False)
    assert await read_keys(broker) == []


async def test_a_revocation_that_is_not_stored_is_in_force_and_waits_again_when_repeated() -> None:
    broker, backup = await wallet()
    await backup.serve(broker)
    await add_key(broker, KEY, needs_authentication=False)
    backup.on_demand = None
    for _ in range(2):
        with pytest.raises(click.ClickException, match=r"in force, .* a restore would undo it"):
            await remove_key(broker, KEY.key_id)
        assert await read_keys(broker) == []
    backup.on_demand = backup.store
    with pytest.raises(click.ClickException, match="in the wallet or in its backup"):
        await remove_key(broker, KEY.key_id)
    assert backup.keys == []


async def test_a_wallet_that_does_not_wait_needs_no_backup_service() -> None:
    broker, _ = await wallet(waits=False)
    await add_key(broker, KEY, needs_authentication=False)
    assert await read_keys(broker) == [KEY]
    await remove_key(broker, KEY.key_id)
    with pytest.raises(click.ClickException, match=f"There is no key {KEY.key_id}: see"):
        await remove_key(broker, KEY.key_id)
