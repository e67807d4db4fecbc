"""`ewallet backup`."""

import secrets
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, Final

import click

from contracts.timestamps import format_timestamp
from ewallet.backup.backup import take_backup
from ewallet.backup.file import BackupWriter, End, Header
from ewallet.cli.operator.connection import nats_options, run_command
from ewallet.cli.operator.history import (
    PathOrS3,
    opened_wallet,
    shown_progress,
)
from ewallet.cli.tables import counted
from ewallet.host.data_folder import new_private_file
from infra.runtime.process import FatalError
from infra.storage.checked_file import sync_folder, sync_output
from infra.storage.s3 import S3Path

_MIB: Final = 1_024 * 1_024


@click.command()
@click.argument("target", type=PathOrS3(path_type=Path, allow_dash=True), required=False)
@click.option("--follow", is_flag=True, help="Keep a continuous backup in TARGET, until stopped.")
@click.option(
    "--metrics-port",
    type=click.IntRange(1, 65_535),
    help="With --follow, serve /metrics and /health on this port.",
)
@click.option(
    "--metrics-host", default="127.0.0.1", show_default=True, help="Address for --metrics-port."
)
@nats_options
def backup(
    target: Path | S3Path | None,
    *,
    follow: bool,
    metrics_port: int | None,
    metrics_host: str,
    **servers: Any,
) -> None:
    """Back up a wallet to TARGET, while it runs or while it is stopped.

    TARGET is a new file, s3://bucket/key, or - for stdout. In a folder, or below
    s3://bucket/prefix/ with its final slash, the backup is named after the time.

    With --follow, TARGET is a folder or s3://bucket/prefix, by default EWALLET_BACKUP. It stays
    complete to within seconds. This needs the secret in EWALLET_BACKUP_SECRET_FILE.
    """
    if follow:
        from ewallet.cli.operator.follower import run_follower  # noqa: PLC0415  # loads aiohttp

        run_follower(servers | {"backup": target}, metrics_host, metrics_port)
    elif target is None:
        raise click.UsageError("Missing argument 'TARGET'.")
    elif metrics_port:
        raise click.UsageError("--metrics-port needs --follow.")
    else:
        run_command(_back_up(target, servers))


async def _back_up(target: Path | S3Path, servers: Mapping[str, Any]) -> None:
    started_s = time.monotonic()
    where, opened = opened_target(target)
    async with opened_wallet("backup", servers) as history:
        begun_at = datetime.now(UTC).isoformat(timespec="seconds")
        cluster_version = await history.cluster_version()
        header = Header(begun_at, history.partition_count, cluster_version=cluster_version)
        with opened as file, shown_progress("backing up") as progress:
            sink = BackupWriter(file, header)
            end = await take_backup(history, sink, progress)
    elapsed_s = time.monotonic() - started_s
    _print_summary(str(where), end, history.event_count, sink.byte_count, elapsed_s)


def opened_target(
    target: Path | S3Path,
) -> tuple[Path | S3Path | str, AbstractContextManager[BinaryIO]]:
    """Return where a backup goes, and a context that opens it. Raise FatalError or S3Error."""
    if str(target) == "-":
        return "stdout", _synced_stdout()
    path = _target_path(target)
    return path, path.upload() if isinstance(path, S3Path) else new_backup(path)


@contextmanager
def _synced_stdout() -> Iterator[BinaryIO]:
    yield sys.stdout.buffer
    sync_output(sys.stdout.buffer)


def _target_path(target: Path | S3Path) -> Path | S3Path:
    """Return `target`, or a new file in it if it is a folder. Raise FatalError or S3Error."""
    name = f"ewallet-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup"
    is_folder = target.is_prefix if isinstance(target, S3Path) else target.is_dir()
    path = target / name if is_folder else target
    if path.exists():
        raise FatalError(f"{path} exists already: a backup replaces nothing. Name another file.")
    if isinstance(path, Path) and not path.parent.is_dir():
        raise FatalError(f"There is no folder {path.parent}.")
    return path


@contextmanager
def new_backup(path: Path) -> Iterator[BinaryIO]:
    """Open a file that is renamed to `path` once it is complete.

    The temporary name is unique, because another process may be writing to the same path.
    """
    draft = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    with new_private_file(draft) as file:
        yield file
    draft.rename(path)
    sync_folder(path.parent)


def _print_summary(where: str, end: End, events: int, byte_count: int, elapsed_s: float) -> None:
    """Print a summary to stderr, because the backup itself may go to stdout."""
    for name, reached in end.journals.items():
        title = f"coordinator {name}" if name.startswith("c") else f"partition {name}"
        click.echo(f"{title:<15} up to sequence {reached.sequence}", err=True)
    click.echo(
        f"{where}: {counted(events, 'event')}, complete through"
        f" {format_timestamp(end.complete_ms or 0)}, {byte_count / _MIB:.1f} MiB in"
        f" {elapsed_s:.1f} s",
        err=True,
    )
