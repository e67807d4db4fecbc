"""The child processes of `ewallet up`, with their environments and their order."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from contracts.partitions import divide_into_groups, format_ranges
from ewallet.embedded.plan import Plan
from ewallet.embedded.start_check import StartCheck
from ewallet.embedded.supervisor import Children
from ewallet.host.child import Child, Program
from ewallet.host.cpus import usable_cpus
from ewallet.host.hangs import await_hang, take_heartbeat
from ewallet.nats.health import await_curable_failure, responds
from ewallet.nats.permissions import Role
from ewallet.nats.server import with_cpu_limit
from infra.storage.paths import ensure_folder

_DEFAULT_PROXIES_MAX: Final = 4
"""About as many as one writer can keep busy with single transfers."""


def default_proxies(cpus: float) -> int:
    """Return how many proxies suit this many CPUs, of which the other processes need half.

    Two CPUs still get two proxies, because on many connections a single one is the bottleneck.
    """
    if cpus < 2:  # noqa: PLR2004
        return 1
    return min(max(int(cpus / 2), 2), _DEFAULT_PROXIES_MAX)


def children_of(
    plan: Plan, start_check: StartCheck, prepare: Callable[[], Awaitable[None]]
) -> Children:
    """Return the wallet's children. `prepare` runs after nats-server is ready, before the rest."""
    ensure_folder(plan.folder.heartbeats, parents=False)
    server = Child(_server(plan))
    settings = plan.settings
    names = ["writer", *(f"writer-{number}" for number in range(2, settings.writers + 1))]
    groups = [format_ranges(each) for each in divide_into_groups(plan.partitions, settings.groups)]
    if settings.groups == 1:
        groups = [""]
    writers = [Child(_service(plan, Role.WRITER, name, each)) for each in groups for name in names]
    for writer in writers:
        writer.may_start = start_check.may_pay
    readers = [_reader(plan, each, start_check) for each in groups]
    proxy_count = settings.proxies or default_proxies(usable_cpus())
    proxies = [_proxy(plan, number, start_check) for number in range(1, proxy_count + 1)]
    backup = Child(_backup_service(plan))
    copiers = [
        Child(_backup_program(plan, f"copier-{number}", [f"--copier={number}"]))
        for number in range(plan.copier_count)
    ]
    services = [*writers, *readers, *proxies]
    start_order = [[server], services, [*copiers, backup]]
    if plan.waits:  # readers need a cut to become ready
        backup.may_start = start_check.may_pay
        start_order = [[server], [*services, backup]]
    return Children(
        start_order=start_order,
        # Senders stop before receivers, so that in-flight requests drain.
        stop_order=[proxies, writers, [*readers, backup], copiers, [server]],
        checks={server: prepare},
    )


def _reader(plan: Plan, serves: str, start_check: StartCheck) -> Child:
    """Return a reader that serves only stale reads until the wallet may pay.

    It is then restarted, because it may have quarantined a partition for lack of the backup.
    """
    program = _service(plan, Role.READER, "reader", serves)
    arguments = (*program.arguments, "--stale-only")
    reader = Child(replace(program, arguments=arguments, provisional=True))
    start_check.before_paying.append(partial(reader.replace, program))
    return reader


def _proxy(plan: Plan, number: int, start_check: StartCheck) -> Child:
    """Return a proxy that reports a named folder on the data disk like the default location.

    Only the check can tell which disk that is, because the backup's may not be mounted yet.
    """
    program = _service(plan, Role.PROXY, f"proxy-{number}")
    environment = {**program.environment, "EWALLET_BACKUP_CHOICE": "default"}
    degraded = replace(program, environment=environment)
    proxy = Child(program)
    start_check.if_on_data_disk.append(partial(proxy.replace, degraded))
    return proxy


def _server(plan: Plan) -> Program:
    return replace(
        plan.server,
        environment=with_cpu_limit(plan.server.environment, usable_cpus()),
        log=plan.log(plan.server.name),
        liveness_checks=[
            partial(await_hang, partial(responds, plan.nats)),
            partial(await_curable_failure, plan.nats),
        ],
    )


def _service(plan: Plan, role: Role, name: str, serves: str = "") -> Program:
    """Return a service that serves some partitions, or all if `serves` is empty.

    Its files are named by partition and `name`, not by group, so --groups may change at any start.
    """
    title = f"{name}.{serves}" if serves else name
    ready_file = plan.folder.heartbeats / title
    return Program(
        name=title,
        # -P: ignore files in the working directory that have a service's name.
        arguments=(sys.executable, "-P", "-m", role.value),
        environment={
            **plan.settings.services,
            "EWALLET_NATS_URL": plan.nats.url(role),
            "EWALLET_NATS_PASSWORD_FILE": "",
            "EWALLET_NATS_CA_FILE": "",
            "EWALLET_NATS_MONITOR_URL": plan.nats.monitor_url,
            "EWALLET_PARTITIONS": str(plan.partitions),
            "EWALLET_SERVES": serves,
            "EWALLET_DATA_DIR": str(plan.folder.root),
            "EWALLET_HTTP_PORT": str(plan.http_port),
            "EWALLET_WRITER_NAME": name,
            "EWALLET_READY_FILE": str(ready_file),
            **({"EWALLET_BACKUP_SECRET_FILE": ""} if role is Role.PROXY else {}),
        },
        log=plan.log(title),
        await_ready=await_ready_line,
        liveness_checks=[partial(await_hang, partial(take_heartbeat, ready_file))],
    )


def _backup_service(plan: Plan) -> Program:
    port = plan.settings.backup_metrics_port
    options = [f"--metrics-port={port}"] if port else []
    if plan.waits:
        options.append("--awaited")
    return _backup_program(plan, "backup", options)


def _backup_program(plan: Plan, name: str, options: Iterable[str]) -> Program:
    arguments = [sys.executable, "-P", "-m", "ewallet", "backup", "run", *options]
    service = _service(plan, Role.WRITER, name)
    defaults = {}
    if plan.has_own_backup:
        # Beside the writers' and readers' own snapshots, more of them would only cost CPU time.
        defaults["EWALLET_BACKUP_SNAPSHOTS"] = "0"
    if plan.waits:  # in place of the copiers' processes
        defaults["EWALLET_BACKUP_PROCESSES"] = str(plan.settings.groups)
    environment = {**defaults, **service.environment}
    environment["EWALLET_BACKUP_COPIERS"] = str(plan.copier_count)
    return replace(service, arguments=arguments, environment=environment, optional=True)


async def await_ready_line(process: asyncio.subprocess.Process) -> bool:
    """Return True when a service prints the line `ready`, False if its stdout ends before."""
    assert process.stdout is not None  # noqa: S101 - Child makes it a pipe
    while line := await process.stdout.readline():
        if line.strip() == b"ready":
            return True
    return False
