"""What `ewallet up` prints once it is ready: addresses, paths, and the state of the backup."""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import click

from contracts.partitions import all_partitions
from contracts.subjects import journal_stream
from ewallet.embedded.plan import Plan
from ewallet.embedded.supervisor import Children
from ewallet.host.child import Child
from ewallet.host.error_boundary import ErrorBoundary, despite_errors
from ewallet.host.ports import http_url
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Folder
from infra.broker.port import BrokerError
from infra.recovery.backup_check import BackupCheck, check_backup
from infra.recovery.divergence import why_left_behind
from infra.runtime.ownership import check_owner
from infra.runtime.process import FatalError

_LOG = logging.getLogger("ewallet")

_BACKUP_CHECK_S_MAX: Final = 3.0
"""How long a slow bucket may delay the line `ready`."""
_BACKUP_CHECK: Final = "The check of the backup"
_NOT_BACKED_UP: Final = "NOT BACKED UP"


async def announce(plan: Plan, children: Children, is_unchecked: asyncio.Event) -> None:
    """Print all addresses and paths, and last the line `ready`.

    Set `is_unchecked` if a quick look can't tell whether the wallet is backed up.
    """
    check = BackupCheck("", is_complete=False)
    is_truncated = False
    with ErrorBoundary(_BACKUP_CHECK), suppress(TimeoutError):
        async with asyncio.timeout(_BACKUP_CHECK_S_MAX):
            check, is_truncated = await _check_backup(plan, may_read=False)
    if not (check.fault or check.is_complete):
        is_unchecked.set()
    url = http_url(plan.proxy.host, plan.http_port, is_https=bool(plan.proxy.tls_cert))
    rows = [
        ("API", f"{url}  (documentation at {url}/docs)"),
        ("console", f"{url}/console"),
        ("data folder", str(plan.folder.root)),
        ("partitions", str(plan.partitions)),
        ("NATS", f"127.0.0.1:{plan.nats.port}, monitoring {plan.nats.monitor_url}"),
        ("NATS server", f"{plan.nats_binary} {plan.nats_version}"),
        *((child.program.name, _process_and_log(child)) for child in children.tasks),
        *_backup_rows(plan, check, is_truncated=is_truncated),
    ]
    if not plan.has_own_backup:
        rows.append(("payments", _waiting_text(plan)))
    print_rows(rows)
    with suppress(OSError):
        click.echo(f"ready: {url}  (docs at /docs)")


def _waiting_text(plan: Plan) -> str:
    if plan.waits:
        return "wait for the backup, so a restore from it loses none"
    at_risk = "don't wait for the backup, so a restore would lose the last ones"
    if plan.settings.backup_wait:
        return f"{at_risk}, until a start without --skip-backup-check"
    return at_risk


async def finish_backup_check(plan: Plan, is_unchecked: asyncio.Event) -> None:
    """If the start has left files of the backup unread, read them, and print the result."""
    await is_unchecked.wait()
    full_check = partial(_check_backup, plan, may_read=True)
    check, is_truncated = await despite_errors(_BACKUP_CHECK, full_check)
    print_rows(_backup_rows(plan, check, is_truncated=is_truncated))


def print_rows(rows: Iterable[tuple[str, str]]) -> None:
    """Print titles and texts in two columns."""
    with suppress(OSError):  # the terminal may be closed by now, as after `nohup`
        for title, text in rows:
            click.echo(f"{title:<12} {text}")


def _backup_rows(plan: Plan, check: BackupCheck, *, is_truncated: bool) -> list[tuple[str, str]]:
    """Say that the wallet is backed up only if a complete check has found no fault."""
    location = plan.settings.services["EWALLET_BACKUP"]
    if check.fault:
        return [(_NOT_BACKED_UP, check.fault)]
    only_copy = ("", "keep it: older history is stored only there")
    if not check.is_complete:
        row = ("backup", f"{location}  (not yet checked: the result will follow)")
        return [row, only_copy] if is_truncated else [row]
    if plan.has_own_backup:
        row = ("backed up to", f"{location}  (survives no loss of this disk: see --backup)")
        return [row, only_copy] if is_truncated else [row]
    secret = plan.settings.services["EWALLET_BACKUP_SECRET_FILE"]
    keeps_all = plan.settings.services.get("EWALLET_JOURNAL_KEEP") == "all"
    return [
        ("backed up to", location),
        *([only_copy] if is_truncated or not keeps_all else []),
        ("its secret", f"{secret}  (keep a copy outside this machine and its backup)"),
    ]


async def _check_backup(plan: Plan, *, may_read: bool) -> tuple[BackupCheck, bool]:
    """Return the backup's state, and whether NATS lacks the beginning of a journal."""
    try:
        check, is_truncated = await _look_at_backup(plan, may_read=may_read)
    except (FatalError, BrokerError, OSError) as error:
        check = BackupCheck(f"The backup can't be stored: {str(error).removesuffix('.')}.")
        is_truncated = False
    if check.fault:
        _LOG.warning("The wallet is not backed up. %s", check.fault)
    return check, is_truncated


async def _look_at_backup(plan: Plan, *, may_read: bool) -> tuple[BackupCheck, bool]:
    archive, secret = plan.required_backup()
    location = archive.location
    broker = await plan.connect()
    try:
        extents = [await broker.extent(journal_stream(n)) for n in all_partitions(plan.partitions)]
        if reason := await why_left_behind(broker, location, secret, plan.folder.root):
            return BackupCheck(reason), False
        await in_archive_thread(location.probe)
        if isinstance(location, Folder):
            check_owner(location.path, ())
        check = await check_backup(broker, archive, secret, plan.partitions, may_read=may_read)
    finally:
        await broker.close()
    return check, any(each.first > 1 for each in extents)


def _process_and_log(child: Child) -> str:
    log = f"log {child.program.log or 'on stderr'}"
    return f"process {child.process_id}, {log}" if child.process_id else log
