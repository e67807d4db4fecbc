"""Checks that every process works after the faults, without an operator.

The other checks are content if any reader or proxy responds. They would miss a process that has
survived an error, and is stuck although it looks alive.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from contracts.messages.commands import Transfer
from contracts.messages.queries import AccountQuery
from contracts.messages.status import ReaderStatus, decode_status
from contracts.subjects import status_subject
from simulation.audit.auditor import Auditor
from simulation.audit.books import check
from simulation.checks.queries import Queries
from simulation.clients.commands import Clients
from simulation.world import World

_RECOVERY_S_MAX: Final = 60.0
_GRACE_PERIOD_S: Final = 20.0
"""The shortest time between SIGTERM and SIGKILL, which is Compose's."""
_POLL_S: Final = 0.5


async def check_progress(
    world: World, auditor: Auditor, clients: Clients, queries: Queries
) -> None:
    """Raise InvariantError unless each writer, reader and proxy does its work.

    `Promises.check_resumed` does the same for the backup.
    """
    ends = {partition: journal.sequence for partition, journal in auditor.journals.items()}
    await _until_none(world, partial(_absent_process, world))
    await _until_none(world, partial(_stuck_writer, world, ends))
    await _until_none(world, partial(_stuck_reader, world, ends))
    # A transfer of an odd amount is sent in a batch, and then on its own.
    transfer = next(c for c in clients.sent if isinstance(c, Transfer) and c.amount_minor % 2)
    for proxy in world.proxies:
        assert proxy.gateway is not None
        await queries.account(proxy.gateway, AccountQuery(next(iter(auditor.books.accounts))))
        await clients.send_through(proxy, transfer)


async def check_shutdown(world: World) -> None:
    """Stop the wallet. Raise InvariantError unless each process exits within its grace period."""
    world.shut_down()
    deadline_s = world.now_s() + _GRACE_PERIOD_S
    while alive := world.alive:
        check(world.now_s() < deadline_s, f"{alive[0].name} has not exited on SIGTERM")
        await asyncio.sleep(_POLL_S)


async def _until_none(world: World, problem: Callable[[], Awaitable[str | None]]) -> None:
    deadline_s = world.now_s() + _RECOVERY_S_MAX
    while (found := await problem()) is not None:
        check(world.now_s() < deadline_s, f"{found} {_RECOVERY_S_MAX} s after the faults")
        await asyncio.sleep(_POLL_S)


async def _absent_process(world: World) -> str | None:
    for process in world.wanted:
        if not process.is_connected:
            return f"{process.name} is not running"
        if process.stop.is_set():
            return f"{process.name} has not exited on SIGTERM"
    if not all(proxy.gateway for proxy in world.proxies):
        return "a proxy is still starting"
    return None


async def _stuck_writer(world: World, ends: dict[int, int]) -> str | None:
    for process in world.active_writers:
        if not process.led:
            return f"{process.name} is still starting"
        for writer in process.led:
            state = writer.leader or writer._standby.replayed  # noqa: SLF001  # in no status
            if state is None or state.machine.tip.sequence < ends[writer.partition]:
                return f"{process.name} neither leads nor follows partition {writer.partition}"
    return None


async def _stuck_reader(world: World, ends: dict[int, int]) -> str | None:
    broker = world.server.connect()
    reports = await broker.request_all(status_subject("reader"), b"", timeout_s=_POLL_S)
    await broker.close()
    if len(reports) < sum(reader in world.wanted for reader in world.readers):
        return "a reader doesn't report its status"
    for status in map(decode_status, reports):
        assert isinstance(status, ReaderStatus)
        reached = {each.partition: each.sequence for each in status.partitions if not each.download}
        for partition in status.serves:
            if reached.get(partition, -1) < ends[partition]:
                return f"a reader doesn't follow partition {partition}"
    return None
