"""Keeps and finishes a restore. Both first retire the old wallet, and then open the new one.

A restore into the old wallet's location has already claimed that location. A restore into another
one is a rehearsal, so only keeping it stores the claim in the old location. The old wallet's
writers find the claim there, at their start or within seconds (`infra.backup.succession`).

The commands call `keep_restore` and `finish_restore` themselves. A proxy has neither the secret nor
the right to write a location, so it asks the backup service.
"""

from collections.abc import Callable, Iterable

import msgspec

from backup.history.activity import is_running
from backup.history.fence import (
    Head,
    close,
    close_predecessors,
    final_closer,
    read_head,
    read_heads,
)
from backup.history.stored_cuts import Cut
from contracts.subjects import FINISH_RESTORE_SUBJECT
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Folder, Location, address_of, location_in
from infra.backup.succession import (
    claim,
    confirm,
    has_other_secret,
    length_of,
    successor_of,
    superseded_by_split,
)
from infra.backup.timeline import cut_numbers
from infra.broker.port import Broker, BrokerError
from infra.broker.restore_record import (
    FinishResponse,
    Predecessor,
    RestoreRecord,
    read_restore_record,
    store_restore_record,
)
from infra.broker.stored_ends import await_stored_revision
from infra.recovery.backup_check import wallet_timeline
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms
from infra.storage.paths import is_folder


class _NotRetiredError(Exception):
    """An old wallet can still pay. The message says why, and what the operator must do."""


def predecessor_of(cut: Cut, source: Location, *, is_embedded: bool) -> Predecessor:
    """Describe the wallet whose cut is restored, for a later command in any working directory.

    A waiting wallet names its own location, of which the `source` may be a copy.
    """
    if cut.complete_in:
        return Predecessor(cut.complete_in, cut.timeline, cut.length, is_local=False)
    if not isinstance(source, Folder):
        return Predecessor(f"{source}/", cut.timeline, cut.length, is_local=False)
    # A named folder may be missing only because its disk is absent.
    is_local = is_embedded and not cut.has_waited
    return Predecessor(address_of(source), cut.timeline, cut.length, is_local)


async def keep_restore(broker: Broker, secret: str, *, is_forced: bool = False) -> str:
    """Let a rehearsal accept writes, and return what was done. It is idempotent.

    Raise the errors of `finish_restore`.
    """
    record = await read_restore_record(broker)
    if record is None or not record.is_rehearsal:
        await _await_backup(broker)
        return "This wallet is not a rehearsal, so it accepts writes already."
    try:
        outcomes = await _retire_all(broker, record, secret, is_forced=is_forced)
    except _NotRetiredError as error:
        raise FatalError(f"The copy was not kept. {error}") from error
    await _update_record(broker, RestoreRecord.kept)
    next_step = "Repeat the lost writes, and then run `ewallet finish-restore`."
    return " ".join(["The copy is kept, and accepts writes.", *outcomes, next_step])


async def finish_restore(broker: Broker, secret: str, *, is_forced: bool = False) -> str:
    """Finish the wallet's restore, also a rehearsal, and return what was done. It is idempotent.

    Raise FatalError if the old wallet is running. Unless `is_forced`, also raise it if the old
    wallet has gone on, or can't be retired. Raise BrokerError if a request to NATS fails.
    """
    record = await read_restore_record(broker)
    if record is None:
        return "This wallet has no restore to finish."
    if record.is_finished:
        await _await_backup(broker)
        return "The restore is finished already."
    try:
        outcomes = await _retire_all(broker, record, secret, is_forced=is_forced)
    except _NotRetiredError as error:
        raise FatalError(f"The restore was not finished. {error}") from error
    await _update_record(broker, lambda latest: latest.finished(unix_ms()))
    return " ".join(["The restore is finished.", *outcomes])


async def _update_record(broker: Broker, step: Callable[[RestoreRecord], RestoreRecord]) -> None:
    """Read the record anew, because another command may have changed it during the retirement."""
    if record := await read_restore_record(broker):
        await store_restore_record(broker, step(record))
    await _await_backup(broker)


async def _await_backup(broker: Broker) -> None:
    """Raise FatalError unless the backup of a waiting wallet has the record, or gets it soon."""
    if not await await_stored_revision(broker):
        raise FatalError(
            "The step is in force, but the backup doesn't have it yet, so a restore would undo it."
            " Run it again once the backup works."
        )


async def _retire_all(
    broker: Broker, record: RestoreRecord, secret: str, *, is_forced: bool
) -> list[str]:
    """Retire the predecessors, and return a sentence about each. Raise _NotRetiredError."""
    timeline = await wallet_timeline(broker)
    outcomes = []
    for old in record.predecessors:
        try:
            outcomes.append(await _retire(old, timeline, secret, is_forced=is_forced))
        except OSError as error:
            failure = f"The old wallet can't be retired in {old.location}: {error}."
            if not is_forced:
                raise _NotRetiredError(
                    f"{failure} Run this command where that location can be written. If the"
                    " old wallet is gone for good, add --force."
                ) from error
            outcomes.append(failure)
    return outcomes


async def _retire(old: Predecessor, timeline: str, secret: str, *, is_forced: bool) -> str:
    """Make a timeline the old wallet's successor. Raise OSError if its location can't be used."""
    location = location_in(old.location)
    if not await in_archive_thread(_has_backup, location, old.timeline):
        if old.is_local:
            return f"There is no old wallet to retire, because its backup in {location} is gone."
        raise OSError("its backup is not there")
    if await in_archive_thread(has_other_secret, location, old.timeline, secret):
        raise OSError("its backup has another secret")

    family = await in_archive_thread(superseded_by_split, location, old.timeline)
    related = [each for each in family if each != timeline]
    heads = await in_archive_thread(read_heads, location, related, secret)
    if await is_running(location, related):
        raise _NotRetiredError(
            f"The old wallet, which is backed up in {location}, is still running. To replace it,"
            " stop it and its backup service. If you are only rehearsing, delete this copy instead."
        )
    if not is_forced and await in_archive_thread(_has_gone_on, location, old, timeline, secret):
        raise _NotRetiredError(
            f"The wallet of {location} has run or been replaced since the restore, and may have"
            " payments that this one lacks. Restore again, from the latest wallet's backup. If you"
            " repeat those payments here too, run this command with --force."
        )
    await in_archive_thread(claim, location, timeline, secret, related, {})
    await in_archive_thread(_close_for_good, location, heads, timeline, secret)
    await in_archive_thread(confirm, location, timeline, secret)
    return f"The old wallet, which is backed up in {location}, is retired and won't start again."


def _close_for_good(location: Location, heads: Iterable[Head], timeline: str, secret: str) -> None:
    try:
        for head in heads:
            close(location, head, timeline)
        close_predecessors(location, timeline, secret, is_final=True)
    except FatalError as error:
        raise _NotRetiredError(
            f"The wallet of {location} has just run, or another restore is taking its place."
        ) from error


def _has_backup(location: Location, timeline: str) -> bool:
    if isinstance(location, Folder) and not is_folder(location.path):
        return False
    return bool(cut_numbers(location, timeline))


def _has_gone_on(location: Location, old: Predecessor, timeline: str, secret: str) -> bool:
    if successor_of(location, old.timeline, secret) not in {None, timeline}:
        return True
    head = read_head(location, old.timeline, secret)
    if head and final_closer(location, head.cut) not in {"", timeline}:  # it is about to confirm
        return True
    return length_of(location, old.timeline, secret) > old.length


async def serve_finish_requests(broker: Broker, secret: str) -> None:
    """Begin to finish the restore whenever a proxy asks for that."""

    async def respond(_request: bytes) -> bytes | None:
        try:
            message = await finish_restore(broker, secret)
        except FatalError as error:
            why = f"{error} The command for this request is `ewallet finish-restore`."
            return msgspec.json.encode(FinishResponse(is_finished=False, message=why))
        except BrokerError:
            return None  # the proxy's request times out, and its client retries
        return msgspec.json.encode(FinishResponse(is_finished=True, message=message))

    await broker.serve(FINISH_RESTORE_SUBJECT, respond)
