"""The embedded nats-server as a supervised program."""

import asyncio
import contextlib
import os
import secrets
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from contracts.limits import COMMAND_QUEUE_BYTES_MAX
from ewallet.host.child import Program
from ewallet.host.data_folder import DataFolder
from ewallet.host.ports import free_loopback_ports
from ewallet.nats.binary import record_version
from ewallet.nats.configuration import HOST, NatsSettings, render
from ewallet.nats.permissions import Role, permissions_of_roles
from infra.broker.stored_ends import WAITING_MARK
from infra.runtime.memory import container_memory_bytes
from infra.runtime.only_reader import server_name_suffix
from infra.storage.folders import write_private

PROBE_PAUSE_S: Final = 0.02

_CONTAINER_SHARE: Final = 0.25
"""The share of a container's memory that nats-server gets. The services need the rest."""
_QUEUE_HEADROOM_FACTOR: Final = 2
"""Go's garbage collector runs almost continuously once the live data approaches GOMEMLIMIT."""
_SCARCE_CPUS_MAX: Final = 2


def new_nats_settings(folder: DataFolder) -> NatsSettings:
    """Return settings with new passwords and free ports."""
    port, monitor_port = free_loopback_ports(2)
    return NatsSettings(
        server_name=f"ewallet-{secrets.token_hex(8)}",
        port=port,
        monitor_port=monitor_port,
        store=folder.store,
        passwords={role: secrets.token_hex(24) for role in Role},
    )


def nats_program(
    binary: Path, folder: DataFolder, lock: int, partitions: int, *, waits: bool = False
) -> tuple[Program, NatsSettings]:
    """Write a new configuration, and return the program with its settings.

    The server inherits `lock`, the descriptor that `lock_folder` returned. `waits` says that the
    wallet waits for its backup.
    """
    record_version(binary, folder)
    settings = new_nats_settings(folder)
    server_name = settings.server_name
    if waits:
        server_name += WAITING_MARK
    if partitions == 1:
        server_name += server_name_suffix(folder.root)
    settings = replace(settings, server_name=server_name)
    write_private(folder.nats_configuration, render(settings, permissions_of_roles(partitions)))

    async def await_ready(_: asyncio.subprocess.Process) -> bool:
        await await_server(settings.port, settings.server_name)
        return True

    program = Program(
        name="nats-server",
        arguments=(str(binary), "--config", str(folder.nats_configuration)),
        environment=with_memory_limit(os.environ, container_memory_bytes(), partitions),
        log=folder.log("nats-server"),
        await_ready=await_ready,
        essential=True,
        pass_fds=(lock,),
    )
    return program, settings


def with_memory_limit(
    environment: Mapping[str, str], container_bytes: int | None, partitions: int
) -> dict[str, str]:
    """Return nats-server's environment, with its share of a container's memory in GOMEMLIMIT.

    Go doesn't know a container's limit, and lets its heap grow to twice the live data. GOMEMLIMIT
    makes it collect garbage sooner. That costs CPU time, so a wallet without a limit gets none.
    An operator's own value is kept.
    """
    if container_bytes is None or environment.get("GOMEMLIMIT"):
        return dict(environment)
    queue_count = partitions + 1  # the coordinator has a queue too
    needed_bytes = _QUEUE_HEADROOM_FACTOR * queue_count * COMMAND_QUEUE_BYTES_MAX
    share_bytes = int(_CONTAINER_SHARE * container_bytes)
    return {**environment, "GOMEMLIMIT": f"{max(share_bytes, needed_bytes) // 2**20}MiB"}


def with_cpu_limit(environment: Mapping[str, str], cpus: float) -> dict[str, str]:
    """Return the environment of a nats-server that shares `cpus` CPUs with the wallet's services.

    Go's idle threads spin while they look for work, and its garbage collector takes every core that
    Go believes to be idle. On two CPUs the writer and the reader need that time, so GOMAXPROCS
    limits nats-server to one. An operator's own value is kept.
    """
    if cpus > _SCARCE_CPUS_MAX or environment.get("GOMAXPROCS"):
        return dict(environment)
    return {**environment, "GOMAXPROCS": "1"}


async def await_server(port: int, server_name: str) -> None:
    """Return when the server of that name accepts clients, which is after its recovery."""
    while not await _is_greeted_by(port, server_name):  # noqa: ASYNC110 - another process
        await asyncio.sleep(PROBE_PAUSE_S)


async def _is_greeted_by(port: int, server_name: str) -> bool:
    """Return whether the named server listens on a loopback port, judging by its INFO line."""
    try:
        async with asyncio.timeout(1.0):
            reader, writer = await asyncio.open_connection(HOST, port)
            with contextlib.closing(writer):
                return server_name.encode() in await reader.readline()
    except OSError:
        return False
