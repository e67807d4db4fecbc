"""Stores the cuts of a wallet that waits for its backup.

Each cut promises that the wallet shows nothing more until the location has a later one. Readers may
show a cut once it counts as *durable*, which takes these rules (docs/design/backup.md):

1. This process has created the cut, with a conditional write. A restore fences it that way.
2. If the cut before it is not a durable one of this process, a listing shows no later cut.
3. A new wallet has closed its predecessors for good.

Payments wait for all of that, so parts, full cuts and routine listings happen in the background.
"""

import asyncio
from typing import Any, Final, NamedTuple, override

from msgspec.structs import replace

from backup.history.fence import is_newest
from backup.history.stored_cuts import Cut, replace_cut, sealed_cut
from backup.service.copier import JournalCopier
from backup.service.copier_client import GroupCopiers
from backup.service.cut_writer import CutWriter
from backup.service.waiting.hedged_upload import create_hedged
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, WALLET_STREAM
from contracts.versions import Version
from infra.backup.archive import in_archive_thread
from infra.backup.cut_counter import CutCount
from infra.backup.locations import Bucket, Location, address_of
from infra.backup.timeline import cut_name, cut_numbers, recent
from infra.broker.authentication import has_authentication
from infra.broker.port import Broker
from infra.broker.restore_record import RestoreRecord, read_restore_record
from infra.broker.slot_map import read_cluster_version, read_slot_map
from infra.runtime.process import FatalError

_PROMISES_SINCE: Final = Version(3, 0)
"""Release 2.7 would build on a cut that closes its timeline."""

_VALUES_S: Final = 1.0
"""How long cuts may miss a change of the bucket `WALLET` for which nobody waits."""
_COMPACTION_SHARE: Final = 0.5
"""Of the increments that may follow a full cut. At their limit, payments wait for the next one."""


class Durable(NamedTuple):
    """A cut that the wallet may show."""

    cut: Cut
    """With all messages beyond the parts."""
    revision: int
    """That of the bucket `WALLET`, whose values the cut has."""
    begun_s: float
    """When its upload began, by the event loop's clock."""


class _Values(NamedTuple):
    """What a cut records of the bucket `WALLET`. The values are not older than the revision."""

    revision: int
    cluster_version: Version
    has_authentication: bool
    restore: RestoreRecord | None
    api_keys: str


class AwaitedCutWriter(CutWriter):
    """The `CutWriter` of the service that `ewallet up` runs. It has no copiers."""

    _is_awaited = True

    def __init__(self, broker: Broker, location: Location, secret: str, **options: Any) -> None:
        """The `options` are those of `CutWriter`."""
        super().__init__(broker, location, secret, **options)
        self.durable: Durable | None = None
        self.wanted_revision = 0
        """A revision of the bucket `WALLET` that the next cut must have, if it exists."""
        self._address = address_of(location)
        self._values: _Values | None = None
        self._values_due_s = 0.0
        self._compacted = 0
        """The number of the newest cut that `compact` has made a full one."""

    @property
    def has_backlog(self) -> bool:
        """Whether frames are known to have arrived since the last cut."""
        return isinstance(self._copier, JournalCopier) and self._copier.has_backlog

    @property
    def received_count(self) -> int:
        """See `JournalCopier.received_count`."""
        return self._copier.received_count if isinstance(self._copier, JournalCopier) else 0

    async def compact(self) -> None:
        """If a full cut is due soon, replace the newest incremental one with its full form.

        Both forms have the same history, so a restore may read either. This may run concurrently
        with `advance`. Raise OSError if the location fails.
        """
        newest = self.cut
        if newest is None or self.durable is None or self.durable.cut.number != newest.number:
            return
        is_done = self._compacted > newest.full_number
        if is_done or not self._has_many_increments(newest, _COMPACTION_SHARE):
            return
        await in_archive_thread(replace_cut, self._location, self.durable.cut, self._secret)
        self._compacted = newest.number

    async def has_losses(self) -> bool:
        """Return whether a listing differs from what was stored, so that `advance` must list too.

        This may run concurrently with `advance`. Raise OSError if the location can't be read.
        """
        known = self.cut
        if known is None:
            return False
        if isinstance(self._location, Bucket):
            # Without a sentinel, any process's listing goes on for as long as it finds new cuts.
            folder = f"{recent(known.timeline)}/cuts"
            await in_archive_thread(self._location.provide_sentinel, folder)
        listed = await in_archive_thread(
            cut_numbers, self._location, known.timeline, known.full_number - 1
        )
        if not set(listed).issuperset(range(known.full_number, known.number + 1)):
            return True
        in_flight = (self.cut or known).number + 1
        return listed[-1] > in_flight

    @override
    async def _read_slots(self) -> SlotMap:
        if self._copier and self.cut:  # an open copier notices if the journals are replaced
            return self.cut.slots
        return await read_slot_map(self._broker)

    @override
    async def _take_cut(
        self, copier: JournalCopier | GroupCopiers, slots: SlotMap, number: int
    ) -> Cut:
        taken_ms = self._now_ms()
        values = await self._current_values()
        ends = await self._copy(copier, taken_ms)
        return Cut(
            number,
            full_number=number,
            slots=slots,
            cluster_version=values.cluster_version,
            taken_ms=taken_ms,
            complete_ms=ends.complete_ms,
            journals=ends.journals,
            has_one_server=self._has_one_server,
            has_authentication=values.has_authentication,
            restore=values.restore,
            complete_in=self._address,
            api_keys=values.api_keys,
        )

    async def _current_values(self) -> _Values:
        """Spare most cuts a request: whoever must know that a change is stored asks for it."""
        now_s = asyncio.get_running_loop().time()
        known = self._values
        if known and known.revision >= self.wanted_revision and now_s < self._values_due_s:
            return known
        broker = self._broker
        revision = await broker.last_sequence(WALLET_STREAM)
        if self._values is None or self._values.revision != revision:
            version = await read_cluster_version(broker)
            if version < _PROMISES_SINCE:
                raise FatalError(f"The upgrade from {version} is not finalized.")
            keys = await broker.value(API_KEYS_SUBJECT)
            self._values = _Values(
                revision,
                version,
                await has_authentication(broker),
                await read_restore_record(broker),
                keys.data.decode() if keys else "",
            )
        self._values_due_s = now_s + _VALUES_S
        return self._values

    def _follows_durable(self, cut: Cut) -> bool:
        return self.durable is not None and self.durable.cut.number == cut.number - 1

    def _has_durable_values(self, cut: Cut) -> bool:
        """Return whether the cut before this one is durable, and has the same `_Values`."""
        if self.durable is None or self._values is None:
            return False
        return self._follows_durable(cut) and self.durable.revision == self._values.revision

    @override
    def _is_due(self, cut: Cut) -> bool:
        return not self._has_durable_values(cut) or super()._is_due(cut)

    @override
    def _may_build_on(self, previous: Cut) -> bool:
        # Only a full cut closes the wallet's predecessors.
        return self.durable is not None and super()._may_build_on(previous)

    @override
    def _increment(self, cut: Cut, previous: Cut) -> Cut:
        return replace(
            cut.since(previous),
            full_number=max(previous.full_number, self._compacted),
            api_keys=None if self._has_durable_values(cut) else cut.api_keys,
        )

    @override
    async def _next_count(self, cut: Cut) -> CutCount | None:
        """Spare payments an fsync: new frames show by themselves that a clone is behind."""
        if self.cut and self._follows_durable(cut) and cut.tips != self.cut.tips:
            return self.cut.count
        return await super()._next_count(cut)

    @override
    async def _upload(self, cut: Cut) -> None:
        name = cut_name(cut.timeline, cut.number)
        sealed = sealed_cut(cut, self._secret)
        await create_hedged(self._location, name, sealed, self._limits.resend_s)
        if self._follows_durable(cut):
            return
        if not await in_archive_thread(is_newest, self._location, cut):
            raise FileExistsError(name)

    @override
    async def _store(self, cut: Cut) -> None:
        begun_s = asyncio.get_running_loop().time()
        await super()._store(cut)
        stored = self.cut
        assert stored is not None  # noqa: S101 - it was just stored
        assert self._values is not None  # noqa: S101 - `_take_cut` has read them
        whole = replace(cut, count=stored.count, fences=stored.fences)
        self.durable = Durable(whole, self._values.revision, begun_s)
