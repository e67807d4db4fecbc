"""The default image is a whole wallet, and the steps of its page work: `make container`."""

import asyncio
import re
from itertools import count
from typing import Final

import pytest

from ewallet_client import AsyncWalletClient
from rig.polling import until
from tests.container.machine import IMAGE, Machine, block, client_of, shell
from tests.e2e.cluster import REPOSITORY
from tests.s3.seaweed import SECRET, new_prefix
from tests.system.commands import COMMAND_S_MAX

pytestmark = [pytest.mark.external, pytest.mark.server, pytest.mark.usefixtures("image")]

EX_CONFIG: Final = 78
PAYERS: Final = 8
PAYMENTS_BEFORE_KILL: Final = 200


async def pay_until_killed(machine: Machine, key: str) -> list[str]:
    """Kill the container while payments are in flight. Return the ids of those that completed."""
    completed: list[str] = []
    has_enough = asyncio.Event()

    async def pay(client: AsyncWalletClient, payer: int) -> None:
        for number in count():
            transaction_id = f"order-{payer}-{number}"
            await client.transfer("bank", "ann", "1.00", "USD", transaction_id)
            completed.append(transaction_id)
            if len(completed) >= PAYMENTS_BEFORE_KILL:
                has_enough.set()

    ca_file = str(machine.certificate)
    async with (
        AsyncWalletClient(machine.url, key=key, ca_file=ca_file, timeout_s=COMMAND_S_MAX) as client,
        asyncio.TaskGroup() as group,
    ):
        payers = [group.create_task(pay(client, payer)) for payer in range(PAYERS)]
        await has_enough.wait()
        await asyncio.to_thread(shell, f"docker kill {machine.name}")
        for each in payers:
            each.cancel()
    return completed


def check_payments(machine: Machine, key: str, completed: list[str]) -> str:
    """Assert that the wallet has these payments, and return Ann's balance."""
    with client_of(machine, key) as client:
        for transaction_id in completed:
            assert client.recorded_transfer("bank", transaction_id)["status"] == "completed"
        return client.account("ann")["balance"]


def check_second_container(machine: Machine) -> None:
    fingerprint = "docker exec wallet sha256sum lock nats-server.conf backup-location backup-owner"
    before = machine.run(fingerprint)
    output = machine.run(f"docker run --rm --volume wallet:/data {IMAGE}", status=EX_CONFIG)
    assert "perhaps in another container. Nothing was changed. Stop it first." in output
    assert machine.run(fingerprint) == before


def check_log(machine: Machine, key: str) -> None:
    """Assert that the output has every service's log, a failed request, and no secret."""
    machine.run(f'curl -H "Authorization: Bearer {key}0" https://wallet.example/metrics', status=22)
    phrases = (" writer INFO ", " reader INFO ", " backup INFO ", "Server is ready", "got 401")
    log = until(machine.log, lambda log: all(each in log for each in phrases))
    configuration = machine.run("docker exec wallet cat nats-server.conf")
    passwords = re.findall(r'"password": "(\w+)"', configuration)
    assert passwords
    backup_secret = (machine.etc / "backup-secret").read_text().strip()
    assert [each for each in (key, SECRET, backup_secret, *passwords) if each in log] == []


def test_payments_survive_a_kill_an_upgrade_and_the_loss_of_the_machine(
    bucket_access: dict[str, str], machine: Machine
) -> None:
    machine.configure(str(new_prefix()), bucket_access)
    machine.start()
    key = machine.create_key()
    with client_of(machine, key) as client:
        client.open_account("bank", "USD", "unlimited")
        client.open_account("ann", "USD")
    check_second_container(machine)
    check_log(machine, key)

    # A new container finds every acknowledged payment on the volume.
    completed = asyncio.run(pay_until_killed(machine, key))
    machine.check_restarts()
    shell(f"docker rm {machine.name}")
    machine.start()
    check_payments(machine, key, completed)

    # So does the one after an upgrade.
    machine.run(block("backup export"))
    machine.start()
    balance = check_payments(machine, key, completed)
    every_day = "2020-01-01 2099-12-31"
    report = machine.run(block("trial-balance").replace("2026-11-01 2026-11-30", every_day))
    assert f"ann USD 0.00 0.00 {balance} {balance}" in " ".join(report.split())
    restore = block("--supersede")
    assert "is undamaged" in machine.run(restore.replace("--supersede", "--check"))

    # On an empty volume, no empty wallet starts, and the attempt doesn't hinder the restore.
    machine.destroy()
    start = re.sub("restore .*", "up", restore)
    assert "has the backup of a wallet" in machine.run(start, status=EX_CONFIG)
    assert "Nothing was lost" in machine.run(restore)
    machine.start()
    with client_of(machine, key) as client:
        assert client.account("ann")["balance"] == balance
        client.transfer("bank", "ann", "1.00", "USD", completed[0])  # a retry moves nothing
        assert check_payments(machine, key, completed) == balance
        client.transfer("ann", "bank", balance, "USD", "after-the-restore")


def test_with_only_a_port_it_requires_a_key_runs_without_root_and_stops_cleanly(
    machine: Machine,
) -> None:
    machine.run(f"docker run --detach --name wallet --env PORT=9000 --publish 443:9000 {IMAGE}")
    machine.await_healthy()
    assert "unauthenticated" in shell(f"curl --silent 127.0.0.1:{machine.port}/wallet/status")
    assert machine.run("docker exec wallet stat --format %u /proc/1") == "10001\n"
    assert "NATS server  /usr/local/bin/nats-server" in machine.log()
    assert machine.run("docker exec wallet cat backup-secret") not in machine.log()

    health_check = "python /opt/ewallet/health_check.py"
    machine.run(f"docker exec --env PORT=9001 wallet {health_check}", status=1)
    (writer,) = re.findall(r"(?m)^writer +process (\d+)", machine.log())
    machine.run(f"docker exec wallet sh -c 'kill -STOP {writer}'")
    # The first check may share a status request to which the writer responded before it stopped.
    # That request is over when the check returns, so the second check must notice the stop.
    machine.run(f"docker exec wallet {health_check} || true")
    assert "not_ready" in machine.run(f"docker exec wallet {health_check}", status=1)
    machine.run(f"docker exec wallet sh -c 'kill -CONT {writer}'")

    machine.run("docker stop wallet -t 150")
    assert machine.run("docker inspect wallet --format '{{.State.ExitCode}}'") == "0\n"


def test_the_readmes_trial_leaves_no_volume_for_production_to_find(machine: Machine) -> None:
    (options,) = re.findall(r"docker run (.*) ewallet`", (REPOSITORY / "README.md").read_text())
    options = options.replace(":8080:", f":{machine.port}:")
    machine.run(f"docker run --detach {options} {IMAGE}")
    machine.await_healthy()
    (volume,) = machine.run("docker inspect wallet -f '{{range .Mounts}}{{.Name}} {{end}}'").split()
    machine.run("docker stop wallet -t 150")
    until(lambda: shell("docker volume ls --quiet").split(), lambda names: volume not in names)


def test_a_volume_that_it_cannot_write_gets_a_remedy_that_works(machine: Machine) -> None:
    # Without `nocopy`, Docker would give an empty volume the owner of the image's folder.
    volume = f"{machine.name}:/data:nocopy"
    remedy = "chown -R 10001 /data"
    for mode in ("700", "755", "777"):
        machine.run_as_root(f"chmod {mode} /data", volume)
        assert remedy in shell(f"docker run --rm --volume {volume} {IMAGE}", status=EX_CONFIG), mode

    machine.run_as_root(remedy, volume)
    read_only = shell(f"docker run --rm --volume {volume},ro {IMAGE}", status=EX_CONFIG)
    assert "It must be on a writable volume" in read_only
    machine.run(f"docker run --detach --name wallet --volume {volume} {IMAGE}")
    machine.await_healthy()
