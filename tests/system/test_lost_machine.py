"""A wallet under load loses its machine, and two commands bring back all that clients have seen.

`make test-slow` runs one case, and `make lost-machine` runs all.
"""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import psutil
import pytest

from contracts.slot_map import SlotMap
from proxy.access.identity import Scope
from rig.mock_bucket import mock_bucket
from rig.polling import until
from tests.s3.seaweed import new_prefix, running_seaweed
from tests.support.backup_settings import backup_in
from tests.system.bank import PROTOCOLS
from tests.system.commands import COMMAND_S_MAX, ewallet
from tests.system.embedded_stack import Stack
from tests.system.witnesses import Witnesses, all_balances, open_accounts, session_of

pytestmark = pytest.mark.server

_OUTCOMES_MIN: Final = 300
_UPLOAD_S: Final = 0.025


class Keys(NamedTuple):
    """API keys. The last two changes were confirmed just before the machine was lost."""

    load: str
    created: str
    revoked: str


@pytest.fixture
def backup(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[dict[str, str]]:
    """Return the settings of a backup outside the data folder, in the named kind of location."""
    settings = backup_in(tmp_path)
    match request.param:
        case "folder":
            yield settings
        case "mock":
            with mock_bucket(_UPLOAD_S) as bucket:
                yield settings | bucket.variables | {"EWALLET_BACKUP": "s3://wallet/backup"}
        case "seaweed":
            (tmp_path / "s3").mkdir()
            with running_seaweed(tmp_path / "s3"):
                yield settings | {"EWALLET_BACKUP": str(new_prefix())}


@pytest.mark.parametrize(
    ("backup", "partitions"),
    [
        pytest.param("mock", 4, marks=pytest.mark.slow),
        pytest.param("mock", 1, marks=pytest.mark.external),
        pytest.param("folder", 1, marks=pytest.mark.external),
        pytest.param("folder", 4, marks=pytest.mark.external),
        pytest.param("seaweed", 1, marks=pytest.mark.external),
        pytest.param("seaweed", 4, marks=pytest.mark.external),
    ],
    indirect=["backup"],
)
async def test_a_restore_has_all_that_clients_saw_before_the_machine_was_lost(
    backup: dict[str, str], partitions: int, stack: Stack
) -> None:
    settings = backup | {
        "EWALLET_AUTH": "1",
        "EWALLET_PARTITIONS": str(partitions),
        "EWALLET_COORDINATION_CHOICES": ",".join(PROTOCOLS),
    }
    witnesses = Witnesses()
    keys = await lose_under_load(stack.configure(**settings).start(), witnesses)
    check_variety(witnesses, SlotMap(partitions))

    restore(stack, backup["EWALLET_BACKUP"])
    stack.start()

    assert [await status_with(stack, key) for key in keys] == [200, 200, 401]
    async with session_of(stack.url, keys.load) as session:
        assert await witnesses.losses(session) == {}
        await witnesses.retry_unknown(session)
        assert await all_balances(session) == witnesses.expected_balances()
    verified = stack.verify()
    assert verified.returncode == 0, verified.stdout + verified.stderr


async def lose_under_load(stack: Stack, witnesses: Witnesses) -> Keys:
    """Run the clients, change two keys, and at once kill every process and delete the data."""
    load_key, old_key = await asyncio.gather(create_key(stack, "load"), create_key(stack, "old"))
    await open_accounts(stack.url, load_key)
    async with session_of(stack.url, load_key) as session, asyncio.TaskGroup() as tasks:
        tasks.create_task(witnesses.run(session))
        await asyncio.to_thread(until, lambda: len(witnesses.outcomes) >= _OUTCOMES_MIN, bool)
        assert await status_with(stack, old_key) == 200
        new_key, _ = await asyncio.gather(create_key(stack, "new"), revoke_key(stack, old_key))
        await asyncio.to_thread(kill_machine, stack)
    stack.end()  # checks the logs, which are in the data folder
    shutil.rmtree(stack.data)
    return Keys(load_key, created=new_key, revoked=old_key)


def kill_machine(stack: Stack) -> None:
    """Kill every process. The backup service dies first, so it has no time for a last cut."""
    processes = psutil.Process(stack.pid).children(recursive=True)
    stack.kill_all("backup")
    os.kill(stack.pid, signal.SIGKILL)
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    stack.kill_everything()


def restore(stack: Stack, location: str) -> None:
    """Restore with the wallet's own settings. Unlike `ewallet`, this makes no second attempt."""
    command = [*stack.command, "restore", location, "--supersede"]
    subprocess.run(command, env=stack.environment(), timeout=COMMAND_S_MAX, check=True)


def check_variety(witnesses: Witnesses, slots: SlotMap) -> None:
    """Check that the clients have seen each kind of thing that could be lost."""
    kinds = {
        (outcome.status, slots.partition_of(payment.payer) != slots.partition_of(payment.payee))
        for payment, outcome in witnesses.outcomes.items()
    }
    crosses = slots.partition_count > 1
    assert kinds >= {(201, False), (422, False), (201, crosses), (422, crosses)}
    assert witnesses.unknown
    assert any(witnesses.balances.values())
    assert any(event["type"] == "transfer_completed" for event in witnesses.events)


async def create_key(stack: Stack, name: str) -> str:
    scopes = (f"--scope={scope}" for scope in Scope)
    words = ("keys", "create", name, *scopes, "--data-dir", stack.data)
    return (await asyncio.to_thread(ewallet, *words)).strip()


async def revoke_key(stack: Stack, key: str) -> None:
    _, key_id, _ = key.split("_", 2)
    await asyncio.to_thread(ewallet, "keys", "revoke", key_id, "--data-dir", stack.data)


async def status_with(stack: Stack, key: str) -> int:
    async with session_of(stack.url, key) as session, session.get("/wallet/accounts") as response:
        return response.status
