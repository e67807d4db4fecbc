"""Checks the backup's promises against the journals, and against what clients were told.

Each cut, deletion and truncation is checked at the moment at which it happens, because a disaster
may strike at any moment.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Final, NamedTuple

from msgspec.structs import replace

from audit.verification.snapshots import SnapshotAudit
from audit.verification.verifier import verify
from backup.history.stored import StoredHistory
from backup.history.stored_cuts import Cut, choose_timeline, load_cut, load_tails, read_cut
from contracts.chain import only_closes
from contracts.messages.frames import decode_events
from contracts.partitions import COORDINATOR
from contracts.subjects import journal_stream
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.backup.timeline import BrokenSealError, cut_name
from infra.broker.port import APPEND_S_MAX
from simulation.audit.auditor import Auditor
from simulation.audit.books import InvariantError, check
from simulation.backup.location import Change
from simulation.broker.jetstream import Stream
from simulation.cases import (
    CUT_MADE_FULL,
    CUT_PRUNED,
    CUT_STORED,
    CUT_VERIFIED,
    CUT_WITH_TAILS,
    FENCE_SHRUNK,
)
from simulation.clients.commands import ClientResponse
from simulation.processes import BACKUP_SECRET
from simulation.world import Appended, World

_RESUME_S_MAX: Final = 90.0
_POLL_S: Final = 0.5
_ALARMS: Final = (
    "has gone on without it",
    "can't be restored",
    "Cuts have vanished",
    "would not find the newest cut",
)
"""Phrases that report a loss or another copy of the wallet. No run has either."""


class _Frame(NamedTuple):
    """A frame that continues its journal's hash chain."""

    partition: int
    sequence: int
    """That of its last event."""
    at_ms: int
    may_have_cause: bool
    may_be_cause: bool
    """False if a slow flush withholds its acknowledgement, so that its writer can't act on it."""


class _Acknowledgement(NamedTuple):
    """An event whose outcome a client has received."""

    partition: int
    sequence: int
    latest_ms: int
    """The latest time that the wall clock had shown by then."""


def check_log(record: logging.LogRecord) -> None:
    """Raise InvariantError for a false alarm."""
    message = record.getMessage()
    for alarm in _ALARMS:
        check(alarm not in message, f"a false alarm: {message}")


class Promises:
    """Follows the journals, the responses and the location.

    Its methods raise InvariantError if the backup breaks a promise.
    """

    def __init__(self, world: World, auditor: Auditor) -> None:
        self._world = world
        self._auditor = auditor
        self._location = world.location
        self._archive = Archive(Folder(world.location.path))
        self._frames: list[_Frame] = []
        """In the order in which they became durable."""
        self._sequences: dict[int, int] = {}
        """By partition, the sequence of the last one in `_frames`."""
        self._acknowledgements: list[_Acknowledgement] = []
        self._cuts: dict[str, Cut] = {}
        """All that were ever stored, by name."""
        self._full_cuts: set[str] = set()
        """The names of those that were full, at once or after a replacement."""
        self._newest: Cut | None = None
        self._archived = Counter[str]()
        """By journal, the stream sequence up to which its parts have been compared with NATS."""
        self._moments: list[int] = []
        """For each cut with new events, the number of the location's changes up to that cut."""
        world.listeners.append(self._take_message)
        world.location.listeners.append(world.guarded(self._check_change))
        world.on_truncated = world.guarded(self._check_truncation)

    def take_response(self, response: ClientResponse) -> None:
        """Note that a client has received an outcome."""
        partition = self._auditor.books.partition_of(response.command.routing_account_id)
        if self._world.server.streams[journal_stream(partition)].lag:
            return  # see `Cut.taken_ms`
        sequence = response.result.sequence
        self._acknowledgements.append(_Acknowledgement(partition, sequence, self._world.latest_ms))

    async def check_resumed(self) -> None:
        """Check that a cut with all present events follows soon, now that the faults are over."""
        wanted = {partition: each.sequence for partition, each in self._auditor.journals.items()}
        deadline_s = self._world.now_s() + _RESUME_S_MAX
        while not self._is_backed_up(wanted):
            check(self._world.now_s() < deadline_s, "the cuts have not resumed after the faults")
            await asyncio.sleep(_POLL_S)
        for process in self._world.backup_processes:
            if process.is_alive and process.metrics:
                check(not process.metrics.missing_parts, f"{process.name} reports holes")

    def random_past(self, rng: Random) -> Folder:
        """Return a copy of the location as it was at some moment after its first cut."""
        ends = [*self._moments[1:], len(self._location.changes) + 1]
        index = rng.randrange(len(self._moments))
        change_count = rng.randrange(self._moments[index], ends[index])
        return self._location.copy_as_of(change_count, self._world.folder / "past-backup")

    async def check_verified(self, location: Folder) -> None:
        """Check a location's newest cut and snapshots, as `ewallet verify --backup` does."""
        cut = read_cut(location, choose_timeline(location, None, BACKUP_SECRET), BACKUP_SECRET)
        history = StoredHistory(location, cut)
        snapshots = SnapshotAudit(await history.first_slots(), history.partition_count)
        journals = {partition: each.name for partition, each in cut.journals.items()}
        snapshots.add_backup(location, BACKUP_SECRET, journals)
        findings = (await verify(history, snapshots=snapshots)).findings
        check(not findings, f"cut {cut.number}: {'; '.join(map(str, findings))}")
        self._world.cases[CUT_VERIFIED] += 1

    def _take_message(self, appended: Appended) -> None:
        """Note a message that the auditor has seen."""
        for partition, journal in self._auditor.journals.items():
            has_grown = journal.sequence != self._sequences.get(partition, 0)
            if has_grown and appended.stream == journal_stream(partition):
                self._sequences[partition] = journal.sequence
                may_have_cause = not only_closes(decode_events(appended.message.data))
                lag = self._world.server.streams[appended.stream].lag
                may_be_cause = lag is None or lag.acknowledgements is None
                self._frames.append(
                    _Frame(partition, journal.sequence, journal.at_ms, may_have_cause, may_be_cause)
                )

    def _check_change(self, change: Change) -> None:
        """Check a cut that has been stored or replaced, or any deletion."""
        if change.content is None:
            self._world.cases[CUT_PRUNED] += change.name in self._cuts
            self._check_not_retained(change.name)
            check(not self._is_fence(change.name), f"the fence {change.name} was deleted")
            return
        match change.name.split("/"):
            case ["recent", timeline, "cuts", number] if timeline == self._world.timeline:
                try:
                    cut = load_cut(self._location, timeline, int(number), BACKUP_SECRET)
                except BrokenSealError:
                    self._check_shrunk_fence(change)
                    return
                if change.is_replacement:
                    self._check_full_form(change.name, cut)
                else:
                    self._check_cut(change.name, cut)
            case _:
                pass

    def _check_not_retained(self, name: str) -> None:
        for cut in self._retained():
            needed = cut_name(cut.timeline, cut.number), *cut.tail_names
            check(name not in needed, f"retained cut {cut.number} lost {name}")

    def _is_fence(self, name: str) -> bool:
        cut = self._cuts.get(name)
        return cut is not None and cut.number in cut.fences

    def _check_shrunk_fence(self, change: Change) -> None:
        """Check that an object which is no cut has replaced a superseded fence."""
        is_allowed = change.is_replacement and self._is_fence(change.name)
        check(is_allowed, f"{change.name} is no cut, and has replaced no fence")
        self._check_not_retained(change.name)
        self._world.cases[FENCE_SHRUNK] += 1

    def _check_full_form(self, name: str, cut: Cut) -> None:
        """Check that a cut has replaced its own incremental form, and nothing else has changed."""
        self._world.trace.record(f"{name} is replaced with its full form")
        former = self._cuts[name]
        check(cut.full_number == cut.number, f"{name} was replaced with an incremental cut")
        as_before = replace(
            cut, full_number=former.full_number, journals=former.journals, api_keys=former.api_keys
        )
        is_same = as_before == former and cut.tips == former.tips
        check(is_same, f"{name} was replaced with another cut")
        self._check_content(cut)
        self._full_cuts.add(name)
        self._world.cases[CUT_MADE_FULL] += 1

    def _check_truncation(self, stream: Stream) -> None:
        """Check that the location has what NATS has just dropped."""
        is_archived = self._has_parts(stream, stream.first)
        check(is_archived, f"{stream.name} was truncated at {stream.first}, beyond its parts")

    def _check_cut(self, name: str, cut: Cut) -> None:
        self._world.trace.record(f"{name} is stored, and builds on cut {cut.full_number}")
        if name in self._cuts:
            return  # a delayed write has reused the number of a pruned cut, which nothing reads
        previous = self._newest
        self._cuts[name] = cut
        if cut.full_number == cut.number:
            self._full_cuts.add(name)
        self._newest = self._with_messages(cut)
        self._world.cases[CUT_STORED] += 1
        self._world.cases[CUT_WITH_TAILS] += bool(cut.tails)
        self._check_content(self._newest)
        self._check_complete(cut)
        self._check_complete_time(cut)
        if previous is None or previous.tips != cut.tips:
            self._moments.append(len(self._location.changes))
            self._check_consistent(cut)

    def _with_messages(self, cut: Cut) -> Cut:
        """Return a new cut with the messages of its tails, and of the cuts on which it builds."""
        for name in cut.tail_names:
            check((self._location.path / name).exists(), f"cut {cut.number} lacks {name}")
        loaded = load_tails(self._location, cut)
        if self._newest and cut.full_number < cut.number:
            return self._newest.followed_by(loaded)
        return loaded

    def _check_content(self, cut: Cut) -> None:
        for partition, journal in cut.journals.items():
            known_hash = self._auditor.journals[partition].hash_at.get(journal.tip.sequence)
            check(journal.tip.hash == known_hash, f"cut {cut.number} contradicts {journal.name}")
            stream = self._world.server.streams[journal_stream(partition)]
            is_archived = self._has_parts(stream, journal.archived)
            check(is_archived, f"cut {cut.number} was stored before its parts of {journal.name}")
            beyond_parts = stream.messages[journal.archived : journal.stream_sequence]
            stored = [each.data for each in journal.after(journal.archived).messages]
            is_whole = stored == [each.data for each in beyond_parts]
            check(is_whole, f"cut {cut.number} lacks the end of {journal.name}")

    def _check_complete(self, cut: Cut) -> None:
        tips = cut.tips
        for each in self._acknowledgements:
            if each.latest_ms < cut.taken_ms and each.sequence > tips[each.partition].sequence:
                raise InvariantError(f"cut {cut.number}, taken at {cut.taken_ms}, lacks {each}")

    def _check_complete_time(self, cut: Cut) -> None:
        """Check `complete_ms`, which bounds `--until`, against the frames that a cut omits."""
        if cut.complete_ms <= cut.taken_ms - 1_000 * APPEND_S_MAX:
            return  # it may rest on the wall clock, which jumps back in some runs
        tips = cut.tips
        for frame in self._frames:
            is_omitted = frame.sequence > tips[frame.partition].sequence
            if is_omitted and frame.partition != COORDINATOR:
                check(
                    frame.at_ms > cut.complete_ms,
                    f"cut {cut.number} claims to be complete at {cut.complete_ms} without {frame}",
                )

    def _check_consistent(self, cut: Cut) -> None:
        """Check that a cut has every frame that may have caused one of its own.

        A cause is durable before its effect, and is not dated later.
        """
        tips = cut.tips
        oldest_omitted: _Frame | None = None
        for frame in self._frames:
            if frame.sequence > tips[frame.partition].sequence:
                is_oldest = oldest_omitted is None or frame.at_ms < oldest_omitted.at_ms
                if is_oldest and frame.may_be_cause:
                    oldest_omitted = frame
            elif oldest_omitted and frame.may_have_cause:
                check(
                    frame.at_ms < oldest_omitted.at_ms,
                    f"cut {cut.number} is inconsistent: it has {frame}, but not {oldest_omitted}",
                )

    def _retained(self) -> Iterator[Cut]:
        """Yield the cuts that a restore may be reading: those from the previous full cut on."""
        newest = self._newest
        if newest is None:
            return
        oldest = max(newest.full_number - 1, 1)
        while cut_name(newest.timeline, oldest) not in self._full_cuts:
            oldest -= 1
        for number in range(oldest, newest.number + 1):
            yield self._cuts[cut_name(newest.timeline, number)]

    def _has_parts(self, stream: Stream, last: int) -> bool:
        """Return whether the location's parts have a journal up to a stream sequence."""
        journal = f"{stream.name}-{self._world.timeline}"
        if self._archived[journal] >= last:
            return True
        owners = self._archive.parts(journal)
        while self._archived[journal] < last:
            first = self._archived[journal] + 1
            if first not in owners:
                return False
            for message in self._archive.part(owners[first], first):
                is_same = message.data == stream.messages[message.sequence - 1].data
                check(is_same, f"{journal}/{first} differs from the journal")
                self._archived[journal] = message.sequence
        return True

    def _is_backed_up(self, sequences: dict[int, int]) -> bool:
        cut = self._newest
        if cut is None or cut.timeline != self._world.timeline:
            return False
        return all(tip.sequence >= sequences[partition] for partition, tip in cut.tips.items())
