"""`ewallet restore`, from a backup's location or a backup file."""

import os
import time
from collections.abc import Iterable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple, Unpack

import click
from msgspec.structs import replace

from backup.base_retirement import needed_base
from backup.history.source import proven_ms
from backup.history.stored import StoredHistory
from backup.history.stored_cuts import Cut, choose_timeline, read_cut
from backup.restore.completeness import (
    Restored,
    as_rehearsal,
    classified,
    of_takeover,
    outlook,
    why_incomplete,
)
from backup.restore.file_import import check_restorable, extract_base, import_base, import_file
from backup.restore.journals import (
    continuing,
    hand_over_base,
)
from backup.restore.origin import Origin
from backup.restore.point import draft_base, hand_over_snapshots, origin_at
from backup.restore.takeover import supersedes_paying_wallet
from backup.service.finish import predecessor_of
from contracts.chain import UnsupportedFormatError
from contracts.timestamps import format_timestamp
from ewallet.cli.operator.connection import NatsOptions, nats_options, run_command
from ewallet.cli.operator.history import (
    TIMELINE,
    TIMESTAMP,
    PathOrS3,
    checked_backup,
    is_location,
    show_copying,
)
from ewallet.cli.operator.restore.messages import (
    print_result,
    say,
    warn_of_base,
    warn_of_discarded_events,
    warn_of_keys,
    warn_of_later_parts,
    warn_of_replays,
    warn_of_upgrade,
)
from ewallet.cli.operator.restore.new_wallet import (
    check_location,
    check_server,
    new_wallet,
    replacing,
)
from ewallet.cli.operator.restore.request import Request
from ewallet.cli.options import setting
from ewallet.cli.progress import shown_progress
from ewallet.cli.tables import counted
from infra.backup.archive import Archive
from infra.backup.base import Base
from infra.backup.inventory import Hole, Inventory, describe_holes
from infra.backup.locations import Location, address_of, location_at
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.restore_record import begin_restore
from infra.recovery.backup_check import wallet_timeline
from infra.runtime.process import FatalError
from infra.runtime.settings import ServerSettings, read_settings
from infra.storage.s3 import S3Path
from writer.config import REPLICAS_MAX


@click.command()
@click.argument("source", type=PathOrS3(path_type=Path, exists=True))
@click.option("--check", "only_check", is_flag=True, help="Only check SOURCE; restore nothing.")
@click.option(
    "--until",
    "until_ms",
    type=TIMESTAMP,
    help="Restore the state at this time (RFC 3339), and discard all later events.",
)
@TIMELINE
@click.option(
    "--without-secret",
    is_flag=True,
    help="Don't authenticate SOURCE, because its secret is lost. This takes a full replay.",
)
@click.option(
    "--allow-holes",
    "allows_holes",
    is_flag=True,
    help="Go on although old parts are lost. The new wallet's history then begins at a base.",
)
@click.option(
    "--supersede",
    "may_supersede",
    is_flag=True,
    help="Take over EWALLET_BACKUP from the wallet that is backed up there, which stops for good.",
)
@click.option(
    "--incomplete",
    "is_declared_incomplete",
    is_flag=True,
    help="Declare that SOURCE may lack payments, because it was rolled back, or because the wallet"
    " paid under --skip-backup-check.",
)
@nats_options
@setting(
    "--replicas",
    type=click.IntRange(1, REPLICAS_MAX),
    default=1,
    help="Number of replicas of each journal on the servers at --nats-url.",
)
@setting(
    "--nats-server",
    help="The nats-server to run, instead of the build of `make nats-server` or one on the PATH.",
)
def restore(
    source: Path | S3Path,
    *,
    only_check: bool,
    until_ms: int | None,
    timeline: str | None,
    without_secret: bool,
    allows_holes: bool,
    may_supersede: bool,
    is_declared_incomplete: bool,
    replicas: int,
    nats_server: str | None,
    **servers: Unpack[NatsOptions],
) -> None:
    """Restore a wallet from SOURCE, whole or up to a point in time.

    SOURCE is the folder or s3://bucket/prefix of a backup, or the file or s3://bucket/key that
    `ewallet backup export` wrote. It needs a new data folder (--data-dir) or empty servers
    (--nats-url), and the new wallet's settings.
    """

    async def run() -> None:
        settings = read_settings(ServerSettings, os.environ)
        secret = None if without_secret else settings.backup_secret
        request = Request(
            only_check=only_check,
            allows_holes=allows_holes,
            may_supersede=may_supersede,
            is_declared_incomplete=is_declared_incomplete,
            until_ms=until_ms,
            secret=secret,
            settings=settings,
            servers=servers,
            replicas=replicas,
            nats_server=nats_server,
        )
        if is_location(source):
            if secret is None and not without_secret:
                raise FatalError(
                    "Set EWALLET_BACKUP_SECRET_FILE to the backup's secret, which `ewallet up`"
                    " keeps in `backup-secret` of its data folder. If it is lost, add"
                    " --without-secret."
                )
            restored = await _from_location(location_at(source), timeline, request)
        elif timeline:
            raise click.UsageError("--timeline needs a backup's location, not a file.")
        else:
            restored = await _from_backup_file(source, request)
        if restored:
            print_result(restored, request, time.monotonic() - started_s)

    started_s = time.monotonic()
    show_copying()
    remedy = "If a disk is full, free some space and run the command again. It resumes."
    run_command(run(), "" if only_check else remedy)
    if only_check:
        click.echo(
            f"{source} is undamaged. `ewallet verify` checks the money rules and a checkpoint."
        )


class _Source(NamedTuple):
    """A location that has been checked."""

    cut: Cut
    archive: Archive
    inventory: Inventory
    holes: Sequence[Hole]
    base: Base | None
    snapshots: SnapshotStore | None
    """None without the secret."""


async def _from_location(
    location: Location, timeline: str | None, request: Request
) -> Restored | None:
    """Restore a location, or only check it and return None."""
    cut = read_cut(location, choose_timeline(location, timeline, request.secret), request.secret)
    click.echo(
        f"timeline {cut.timeline}: {counted(cut.slots.partition_count, 'partition')}, last cut at"
        f" {format_timestamp(cut.taken_ms)}, --until accepts up to"
        f" {format_timestamp(cut.complete_ms)}"
    )
    check_server(request, has_authentication=bool(cut.has_authentication))
    base = await needed_base(location, cut, request.secret)
    history = StoredHistory(location, cut, base)
    history.check_covers(request.until_ms)
    source = Archive(location)
    inventory = Inventory(source, cut.timeline, request.secret)
    holes = inventory.holes(cut.stored_ends, base)
    _check_holes_allowed(location, holes, request)
    warn_of_later_parts(source, cut)
    warn_of_base(base, is_authenticated=request.secret is not None)
    if request.secret is None:
        say(
            f"warning: without its secret in EWALLET_BACKUP_SECRET_FILE, {location} is not"
            " authenticated, so all of it is replayed. Whoever can write to it may have changed its"
            " history. Run `ewallet verify` with a checkpoint before you start the proxies."
        )
    if request.only_check or request.secret is None:
        await _check_all(history)
    snapshots = SnapshotStore(location, request.secret) if request.secret else None
    origin = await origin_at(location, cut, snapshots, request.until_ms, base)
    if origin.split_frames:
        click.echo(f"split into {counted(origin.slots.partition_count, 'partition')}")
    warn_of_discarded_events(request.until_ms)
    warn_of_upgrade(cut.cluster_version)
    known = of_takeover(location, cut, request.secret)._replace(
        until_ms=request.until_ms, is_declared_incomplete=request.is_declared_incomplete
    )
    if not why_incomplete(known):  # otherwise the new wallet gets no keys
        warn_of_keys(origin.api_keys)
    if request.only_check:
        click.echo(f"A restore that takes this location over {outlook(known)}.")
        if cut.restore and not cut.restore.is_finished:
            click.echo("The wallet's own restore is unfinished, and would stay so.")
        return None
    target = request.settings.backup
    known = known._replace(target=address_of(target) if target else "")
    restored = classified(_with_stated_authentication(origin), cut, known)
    checked = _Source(cut, source, inventory, holes, base, snapshots)
    return await _continue(checked, restored, request)


def _with_stated_authentication(origin: Origin) -> Origin:
    """If a backup doesn't record its authentication, let EWALLET_AUTH=0 spare the search for it."""
    if origin.has_authentication is None and os.environ.get("EWALLET_AUTH") == "0":
        return replace(origin, has_authentication=False)
    return origin


async def _continue(source: _Source, restored: Restored, request: Request) -> Restored:
    """Create the new wallet. Only a race can reject the restore after the first write."""
    cut = source.cut
    base = source.base
    is_split = cut.split is not None and request.until_ms is None
    takeover = await check_location(request, cut, is_split=is_split)
    superseded = takeover.superseded
    # Compose's default backup is a volume of the project, so there a split changes the location.
    moves_split = is_split and not request.is_embedded and request.settings.has_default_backup
    target = request.settings.backup
    is_in_own_location = target is not None and cut.complete_in in {"", address_of(target)}
    replaces_wallet = cut.timeline in superseded and is_in_own_location
    if restored.origin.is_rehearsal or not (replaces_wallet or moves_split):
        restored = as_rehearsal(restored, cut)
    origin = restored.origin
    if origin.restore and restored.certain_ms is not None and request.secret:
        unclaimed = [
            each for each in origin.restore.predecessors if each.timeline not in superseded
        ]
        if not replaces_wallet:
            location = source.archive.location
            unclaimed.append(predecessor_of(cut, location, is_embedded=request.is_embedded))
        origin = replace(origin, restore=replace(origin.restore, predecessors=tuple(unclaimed)))
    async with AsyncExitStack() as stack:
        draft = None
        if holes := _holes_before(origin, source.holes):
            scratch = Path(stack.enter_context(TemporaryDirectory(prefix="ewallet-base-")))
            draft = await draft_base(cut, origin, holes, base, source.snapshots, scratch)
        new = await stack.enter_async_context(new_wallet(origin.slots, request))
        if draft:
            base = await draft.upload(new.archive.location)
            warn_of_base(base, is_authenticated=request.secret is not None)
        archives = source.archive, new.archive
        await stack.enter_async_context(replacing(new, takeover, request))
        await stack.enter_async_context(continuing(new.broker, origin, *archives, base))
        await takeover.claim(new.broker, new.archive.location, new.secret, cut)
        await hand_over_base(new.broker, base, *archives, new.secret)
        if cut.timeline in superseded and request.secret:
            source.inventory.hand_over(await wallet_timeline(new.broker), new.secret)
        lacking = () if base else origin.partitions
        if source.snapshots:
            lacking = await hand_over_snapshots(
                new.broker,
                origin,
                source.snapshots,
                new.snapshots,
                base,
                keeps_location=new.archive.location == source.archive.location,
            )
    warn_of_replays(origin, lacking)
    return restored


async def _check_all(history: StoredHistory) -> None:
    """Read every file that a restore may need. Raise the errors of `History.frames`."""
    with shown_progress("checking the journals") as progress:
        await history.check(progress)
    damaged: list[str] = []
    store = SnapshotStore(history.location, on_rejected=damaged.append)
    store.scrub(history.base.snapshots if history.base else ())
    if damaged:
        raise FatalError(f"{damaged[0]}. Restore that file from a copy or an earlier version.")


async def _from_backup_file(file: Path | S3Path, request: Request) -> Restored | None:
    """Like `_from_location`, for a backup file."""
    started_s = time.monotonic()
    try:
        found = checked_backup(file)
    except (FatalError, UnsupportedFormatError) as why:
        raise FatalError(f"{file} can't be restored, and nothing was changed. {why}") from why
    click.echo(
        f"checked: {counted(found.partition_count, 'partition')}, complete through"
        f" {format_timestamp(proven_ms(found.tips))}, --until accepts up to"
        f" {format_timestamp(found.complete_ms)}, {time.monotonic() - started_s:.1f} s"
    )
    check_server(request, has_authentication=bool(found.header.has_authentication))
    warn_of_keys(found.header.api_keys)
    with shown_progress("checking the time") as progress:
        await check_restorable(found, request.until_ms, progress)
    warn_of_discarded_events(request.until_ms)
    warn_of_upgrade(found.header.cluster_version)
    warn_of_base(found.base, is_authenticated=False)
    record = begin_restore(found.header.restore, proven_ms(found.tips), request.until_ms)
    record = replace(record, predecessors=())  # nothing authenticates a file
    with TemporaryDirectory(prefix="ewallet-base-") as scratch:
        draft = await extract_base(found, request.until_ms, Path(scratch))
        if request.only_check:
            return None
        takeover = await check_location(request, None, is_split=False)
        if not supersedes_paying_wallet(request.settings.backup, takeover.superseded):
            record = replace(record, is_rehearsal=True)
        async with (
            new_wallet(found.slots_at(request.until_ms), request) as new,
            replacing(new, takeover, request),
        ):
            base = await import_base(found, draft, new.archive)
            with shown_progress("restoring") as progress:
                origin = await import_file(found, new.archive, request.until_ms, progress)
            origin = _with_stated_authentication(replace(origin, restore=record))
            async with continuing(new.broker, origin, new.archive, new.archive, base):
                await takeover.claim(new.broker, new.archive.location, new.secret)
                await hand_over_base(new.broker, base, new.archive, new.archive, new.secret)
    warn_of_replays(origin, () if base else origin.partitions)
    return Restored(origin, record.certain_ms, "the wallet may have paid since the export")


def _check_holes_allowed(location: Location, holes: Sequence[Hole], request: Request) -> None:
    if not holes:
        return
    problem = f"{location} lacks {describe_holes(holes)}."
    if not request.allows_holes:
        raise FatalError(
            f"{problem} Nothing was changed. Restore these files from a copy or an earlier version."
            " If they are lost, run `ewallet backup base` on the old wallet, or add --allow-holes."
        )
    say(f"warning: {problem}")


def _holes_before(origin: Origin, holes: Iterable[Hole]) -> list[Hole]:
    """Return the holes in the new wallet's past. With `--until`, later ones don't matter."""
    return [
        each
        for each in holes
        if each.partition in origin.tails
        and (not each.is_part or each.first < origin.tails[each.partition].first)
    ]
