"""The record in the wallet's bucket which says that the wallet was restored, and how far that is.

    rehearsal ──`ewallet keep-restore`──▶ unfinished ──`ewallet finish-restore`──▶ finished

A restore that replaces its wallet begins as unfinished, and any other as a rehearsal. A rehearsal
rejects every write, because the old wallet can still spend the same balances. Keeping it retires
the old wallet, and finishing a rehearsal also keeps it.

While a restore is unfinished, the operator repeats the writes that it has lost, and tokens are shut
out. The finished record stays, also across splits, because the wallet may lack rejections for good.
Clients that count a payment's attempts must allow for that.
"""

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from contracts.subjects import RESTORE_SUBJECT
from infra.broker.port import Broker, FatalBrokerError


class Predecessor(Struct, frozen=True):
    """The wallet that was restored, if the new one has another location."""

    location: str
    timeline: str
    length: int
    """That of the restored cut. See `infra.backup.succession`."""
    is_local: bool
    """Whether the location is a folder on the wallet's only machine, so that a missing one is gone.

    In a cluster, a folder that is missing may only be absent from this container or host.
    """


class RestoreRecord(Struct, frozen=True):
    """The state of the wallet's latest restore."""

    is_finished: bool = False
    predecessors: tuple[Predecessor, ...] = ()
    """The wallets that keeping or finishing retires, unless the restore has done so, or can't."""
    certain_ms: int = 0
    """The time from which lost writes must be repeated, Unix ms."""
    finished_ms: int = 0
    """When the restore was finished, Unix ms."""
    is_rehearsal: bool = False
    """Whether the wallet rejects every write. A rehearsal is never `is_finished`."""

    def kept(self) -> RestoreRecord:
        """Return the record after the predecessors have been retired."""
        return replace(self, is_rehearsal=False, predecessors=())

    def finished(self, now_ms: int) -> RestoreRecord:
        """Return the record after the lost writes have been repeated, too."""
        return replace(self.kept(), is_finished=True, finished_ms=now_ms)


def begin_restore(
    earlier: RestoreRecord | None, certain_ms: int, until_ms: int | None
) -> RestoreRecord:
    """Return the record of a restore whose backup has every write through `certain_ms`.

    `earlier` is the backed-up wallet's own record. If that restore was unfinished, the writes that
    it had lost may still be missing, and its predecessors can still run. Those writes are also
    missing if `until_ms` goes back to before the finish. The restore of a rehearsal is a rehearsal,
    even if it replaces that one.
    """
    if until_ms is not None:
        certain_ms = min(certain_ms, until_ms)
    if earlier is None:
        return RestoreRecord(certain_ms=certain_ms)
    loses_repeats = until_ms is not None and until_ms < earlier.finished_ms
    if loses_repeats or not earlier.is_finished:
        certain_ms = min(certain_ms, earlier.certain_ms)
    predecessors = () if earlier.is_finished else earlier.predecessors
    return RestoreRecord(
        predecessors=predecessors, certain_ms=certain_ms, is_rehearsal=earlier.is_rehearsal
    )


class FinishResponse(Struct, frozen=True):
    """The backup service's response on FINISH_RESTORE_SUBJECT."""

    is_finished: bool
    message: str
    """What was done, or why not, for an operator."""


async def read_restore_record(broker: Broker) -> RestoreRecord | None:
    """Return None if the wallet was never restored. Raise BrokerError if a request fails."""
    stored = await broker.value(RESTORE_SUBJECT)
    if stored is None:
        return None
    try:
        return msgspec.json.decode(stored.data, type=RestoreRecord)
    except msgspec.DecodeError as error:
        raise FatalBrokerError(
            f"The record of the restore (key `restore` of the bucket `WALLET`) is damaged: {error}."
        ) from error


async def store_restore_record(broker: Broker, record: RestoreRecord) -> None:
    """Store the record. Raise the errors of `Broker.put`."""
    await broker.put(RESTORE_SUBJECT, msgspec.json.encode(record))
