"""Verifies a history: runs the rules over all journals in causal order, and reports.

Frames may arrive in any interleaving. An event whose cause is in another journal waits until that
cause has been checked, and the frames behind it wait in a temporary file. An event that still waits
at the end has no cause. This also exposes credits that fund each other's debits.

A split is a barrier: all frames that were written before it, the coordinator's too, come before it,
and all others after it. Its own frames are consecutive, in descending order of partitions, and a
fork's frames begin with its split. `History.frames` has this order.

A history with refunds is read a second time, to find their originals. One that has a base
is verified from there on: see `audit.verification.base`. `audit.verification.resumed` begins at
the end of an earlier audit.
"""

import sqlite3
from array import array
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import cached_property, partial
from itertools import repeat
from tempfile import TemporaryFile
from typing import IO, NamedTuple

from msgspec import Struct, field

from audit.verification import batches
from audit.verification.base import BaseState, load_base
from audit.verification.books import Books
from audit.verification.cause_times import CauseTimes, times_of
from audit.verification.checkpoint import (
    Checkpoint,
    CheckpointProof,
    is_before_base,
    other_base_finding,
)
from audit.verification.context import AuditContext
from audit.verification.findings import Finding, FindingError, MissingCauseError, ViolationError
from audit.verification.keys import ConsumedKeys
from audit.verification.payments.refunds import Refunds
from audit.verification.privileges import Privileges
from audit.verification.replay import totals_of
from audit.verification.rules import Rules
from audit.verification.snapshots import SnapshotAudit
from backup.history.source import (
    DamagedHistoryError,
    Frame,
    History,
    Progress,
    no_progress,
)
from contracts.chain import Tip, genesis, split_in
from contracts.limits import TIMESTAMP_MS_MAX
from contracts.messages.commands import Caller
from contracts.messages.events import EpochOpened, Event, FormatRaised
from contracts.messages.frames import DecidedBatch, EventFrame, JournalFrame, decode_events
from contracts.partitions import COORDINATOR, all_partitions
from contracts.slot_map import SlotMap
from contracts.timestamps import format_timestamp
from contracts.totals import Totals
from infra.backup.base import Base
from infra.runtime.process import FatalError
from writer.core.accounts.fingerprints import TEST_WALLET_KEY

OnFrame = Callable[[Frame], Awaitable[None]]
"""Gets each frame once, in the order of `History.frames`. The frame may still break a rule."""


class Verification(Struct):
    """The result of verifying a history. Only `findings` is meaningful if there are any."""

    findings: list[Finding]
    tips: dict[int, Tip] = {}
    books: list[Books] = []
    totals: dict[str, Totals] = {}
    privileges: Privileges = field(default_factory=Privileges)
    checkpoint_tips: dict[int, Tip] = {}
    """Empty without a checkpoint."""
    since_checkpoint: Privileges = field(default_factory=Privileges)
    totals_not_compared: list[int] = []
    """On a running wallet, the partitions whose readers had no totals at the cut."""
    snapshots_compared: int = 0
    base: Base | None = None
    """Where the history begins, if it is partial. `privileges` has only what follows."""
    is_base_committed: bool = False
    """Whether the checkpoint has the hash of that base."""
    resumed_at: dict[int, Tip] | None = None
    """In a resumed audit, the tips of the last one. `privileges` has only what follows."""
    new_checkpoint: str | None = None
    """In an audit with a folder, the checkpoint of its end."""
    formats: dict[int, int] = {}
    """By partition, the highest format that its journal has recorded."""
    times: CauseTimes = field(default_factory=CauseTimes)
    """The times of the payments that are still in flight."""
    is_test_wallet: bool = False
    """Whether the wallet's clock can be moved (docs/design/storage.md)."""


async def verify(
    history: History,
    checkpoint: Checkpoint | None = None,
    progress: Progress = no_progress,
    snapshots: SnapshotAudit | None = None,
    on_frame: OnFrame | None = None,
) -> Verification:
    """Verify a history. Raise the errors of `History.frames` if it can't be read.

    Raise FatalError for a checkpoint that the history can neither prove nor disprove.
    """
    replayed_bases = snapshots.bases if snapshots else ()
    if checkpoint and (finding := _check_beginning(history, checkpoint, replayed_bases)):
        return Verification([finding])
    try:
        base = await load_base(history)
        if snapshots is not None:
            await snapshots.add_base_of(history, "reader")
        result = await verify_from(
            base,
            partial(history.frames, progress=progress),
            history.partition_count,
            checkpoint=checkpoint,
            snapshots=snapshots,
            on_frame=on_frame,
        )
    except DamagedHistoryError as damage:
        return Verification([finding_of(damage)])
    result.base = history.base
    if checkpoint and checkpoint.base:
        result.is_base_committed = checkpoint.base.content_hash is not None
    return result


async def verify_from(
    base: BaseState,
    read: Callable[[], AsyncIterator[Frame]],
    partition_count: int,
    *,
    checkpoint: Checkpoint | None = None,
    snapshots: SnapshotAudit | None,
    on_frame: OnFrame | None,
) -> Verification:
    """Verify the frames that follow a state. Raise the errors of `read`, which may be called twice.

    `partition_count` is that after all splits.
    """
    with _opened(base, partition_count, checkpoint) as verifier:
        if snapshots is not None:
            snapshots.start(base)
        async for frame in read():
            verifier.add(frame)
            if snapshots is not None:
                snapshots.add_frame(frame)
            if on_frame is not None:
                await on_frame(frame)
        if verifier.needs_originals:
            async for frame in read():
                verifier.add_again(frame)
        result = verifier.end()
    if snapshots is not None and not result.findings:
        snapshots.end()
        result.findings = snapshots.findings
        result.snapshots_compared = snapshots.compared
    return result


def _check_beginning(
    history: History, checkpoint: Checkpoint, replayed_bases: Iterable[Base]
) -> Finding | None:
    """Return a finding if the history begins at a base that a checkpoint rules out.

    If the whole history has come back, the checkpoint's base must be among the `replayed_bases`,
    whose snapshots are compared with the replay.
    """
    base = history.base
    if base and is_before_base(checkpoint, base.slots, history.first_tips):
        raise FatalError(
            "The checkpoint can be neither proved nor disproved: it is older than the base of"
            f" {format_timestamp(base.at_ms)}, and the events before that are lost. Find out why"
            " the backup was started afresh. Then verify a copy that has those events, or use a"
            " later checkpoint."
        )
    if base:
        return other_base_finding(checkpoint, base)
    named = checkpoint.base
    if named and named.content_hash and not any(map(named.matches, replayed_bases)):
        raise FatalError(
            "The checkpoint can be neither proved nor disproved: it begins at the base of"
            f" {format_timestamp(named.at_ms)}, whose files this history lacks. Verify the wallet"
            " or the location that has that base."
        )
    return None


def finding_of(damage: DamagedHistoryError) -> Finding:
    """Return the finding for a broken chain or a damaged file."""
    return Finding(damage.partition, damage.sequence, "chain", damage.evidence)


@contextmanager
def _opened(
    base: BaseState, partition_count: int, checkpoint: Checkpoint | None
) -> Iterator[_Verifier]:
    with (
        TemporaryFile() as key_file,
        TemporaryFile() as backlog,
        closing(sqlite3.connect("")) as database,  # in a temporary file, if it outgrows its cache
    ):
        keys = ConsumedKeys(key_file)
        yield _Verifier(
            base,
            partition_count,
            checkpoint,
            keys=keys,
            refunds=Refunds(database, keys, base),
            backlog=_Backlog(backlog),
        )


class _Wait(NamedTuple):
    """An event that lacks its cause."""

    awaited: int
    finding: Finding
    """What to report if the cause never comes."""


class _Suspended(NamedTuple):
    """The check of a partition's frames, as a generator that yields whenever an event waits."""

    partition: int
    check: Iterator[_Wait]
    wait: _Wait
    """What the generator yielded last."""


class _Backlog:
    """A queue of frames for each partition, all in one file."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._queues: defaultdict[int, array[int]] = defaultdict(lambda: array("q"))
        """The offset and the length of each frame."""
        self._size = 0

    def push(self, partition: int, data: bytes) -> None:
        self._file.seek(self._size)
        self._file.write(data)
        self._queues[partition].extend((self._size, len(data)))
        self._size += len(data)

    def drain(self, partition: int) -> Iterator[JournalFrame]:
        """Yield a partition's frames, including those that are pushed meanwhile."""
        numbers = iter(self._queues.get(partition, ()))
        for offset, length in zip(numbers, numbers, strict=True):
            self._file.seek(offset)
            yield decode_events(self._file.read(length))
        self._queues.pop(partition, None)
        if not self._queues:
            self._size = 0


class _Verifier:
    """Takes frames until the first finding, because the state after it has no meaning."""

    def __init__(
        self,
        base: BaseState,
        partition_count: int,
        checkpoint: Checkpoint | None,
        *,
        keys: ConsumedKeys,
        refunds: Refunds,
        backlog: _Backlog,
    ) -> None:
        self._tips = {each: genesis(each) for each in all_partitions(partition_count)} | base.tips
        self._books = {each: Books(each) for each in self._tips} | base.books()
        self._base = base
        self._slots = base.slots
        """The slot map in force."""
        self._split_times: list[int] = []
        self._rules = Rules(base.slots, refunds)
        base.start(self._rules, self._books)
        self._keys = keys
        self._refunds = refunds
        self._backlog = backlog
        self._read_again: set[int] = set()
        """The journals whose tips the second pass has reached."""
        self._proof: CheckpointProof | None = None
        if checkpoint is not None:
            self._proof = CheckpointProof(checkpoint, base.slots, base.tips)
        self._privileges = Privileges()
        self._since_checkpoint = Privileges()
        self._formats = defaultdict(int, base.formats)
        """The highest format that each journal has recorded. No later epoch takes that back."""
        self._is_test_wallet = any(each.machine.is_test_wallet for each in base.snapshots.values())
        self._waiting: dict[int, _Suspended] = {}
        """The partitions whose next event lacks its cause."""
        self._findings: list[Finding] = []

    def add(self, frame: Frame) -> None:
        """Take the next frame of the first pass."""
        partition = frame.partition
        split = split_in(frame.content)
        if split and split.partition_counts != self._slots.partition_counts:  # its first frame
            self._slots = SlotMap.of(split.partition_counts)
            self._split_times.append(frame.tip.at_ms)
            if not self._findings:
                self._findings = self._without_cause() if self._waiting else self._split(frame)
        self._tips[partition] = frame.tip
        if self._proof is not None:
            self._proof.advance(partition, frame.tip, self._slots)
        for privileges in self._privileges_of(partition, frame.content):
            privileges.event_count += frame.content.count
        if self._findings or split:
            return
        if partition in self._waiting:
            self._backlog.push(partition, frame.data)
            return
        try:
            self._run(partition, self._check_with_backlog(partition, frame.content))
        except FindingError as error:
            self._findings.append(error.finding)

    def _split(self, frame: Frame) -> list[Finding]:
        """Split all partitions at once, now that nothing waits. Return a finding if that fails."""
        latest_ms = max(tip.at_ms for tip in self._tips.values())
        if not latest_ms < frame.tip.at_ms <= TIMESTAMP_MS_MAX:
            detail = "the split is not dated after all earlier events, at a valid time"
            return [Finding(frame.partition, frame.tip.sequence, "clock", detail)]
        try:
            after = self._rules.split(self._books.values(), self._slots)
        except ViolationError as violation:
            return [violation.at(frame.partition, frame.tip.sequence).finding]
        self._books |= {books.partition: books for books in after}
        parent_count = self._slots.former_counts[-1]
        for fork in range(parent_count, self._slots.partition_count):
            self._formats[fork] = self._formats[fork % parent_count]
        return []

    @property
    def needs_originals(self) -> bool:
        """Whether all frames must go to `add_again`, now that they have gone to `add`."""
        return bool(self._refunds.journals) and not (self._findings or self._waiting)

    def add_again(self, frame: Frame) -> None:
        """Take a frame of the second pass. A running wallet has more of them by now."""
        partition = frame.partition
        tip = self._tips[partition]
        if partition in self._with_originals and frame.tip.sequence <= tip.sequence:
            split_count = sum(1 for at_ms in self._split_times if at_ms <= frame.tip.at_ms)
            partition_count = self._partition_counts[split_count]
            self._refunds.find_originals(partition, partition_count, frame.content)
            if frame.tip == tip:
                self._read_again.add(partition)

    @cached_property
    def _partition_counts(self) -> tuple[int, ...]:
        """After the first pass, every number of partitions from the base on."""
        return self._slots.partition_counts[len(self._base.slots.former_counts) :]

    @cached_property
    def _with_originals(self) -> set[int]:
        """After the first pass, the journals that have refunds, and those they were forked from."""
        counts = self._partition_counts
        return {partition % count for partition in self._refunds.journals for count in counts}

    def _run(self, partition: int, check: Iterator[_Wait]) -> None:
        """Check as far as possible, and then resume the partitions that wait for what moved."""
        ready = self._advance(partition, check, previous=None)
        while ready:
            suspended = ready.pop()
            ready += self._advance(suspended.partition, suspended.check, suspended.wait)

    def _advance(
        self, partition: int, check: Iterator[_Wait], previous: _Wait | None
    ) -> list[_Suspended]:
        """Run a check until it ends or has to wait. Return the checks that this has woken."""
        wait = next(check, None)
        is_stuck = (
            wait is not None
            and previous is not None
            and wait.finding.sequence == previous.finding.sequence
        )
        woken: list[_Suspended] = []
        if not is_stuck:
            woken = [other for other in self._waiting.values() if other.wait.awaited == partition]
            for other in woken:
                del self._waiting[other.partition]
        if wait is not None:
            self._waiting[partition] = _Suspended(partition, check, wait)
        return woken

    def _check_with_backlog(self, partition: int, frame: JournalFrame) -> Iterator[_Wait]:
        """Check a frame, and then the frames that have queued up behind it while it waited."""
        yield from self._check(partition, frame)
        for queued in self._backlog.drain(partition):
            yield from self._check(partition, queued)

    def _check(self, partition: int, frame: JournalFrame) -> Iterator[_Wait]:
        """Check a frame, and yield whenever its next event has to wait.

        Raise FindingError if an event breaks a rule.
        """
        books = self._books[partition]
        at = self._context(books, frame)
        try:
            if at.frame_ms > TIMESTAMP_MS_MAX:
                raise ViolationError("clock", "the event is dated beyond the latest valid time")  # noqa: TRY301
            if isinstance(frame, EventFrame):
                yield from self._check_events(at, frame.events, frame.callers_of_events())
                return
            if partition == COORDINATOR:
                raise ViolationError("encoding", "the coordinator's journal has a batch")  # noqa: TRY301
            for sequence, part in batches.parts_of(frame):
                at.sequence = sequence
                at.caller = part.transfers.caller if isinstance(part, DecidedBatch) else None
                batch = batches.read_batch(books, part)
                is_taken = yield from _when_caused(self._rules.take_batch, at, part, batch)
                if not is_taken:
                    yield from self._check_events(at, batches.events_in(part), repeat(at.caller))
        except ViolationError as violation:
            raise violation.at(partition, at.sequence) from None

    def _context(self, books: Books, frame: JournalFrame) -> AuditContext:
        partition = books.partition
        first = frame.events[0] if isinstance(frame, EventFrame) else None
        if isinstance(first, EpochOpened | FormatRaised):
            self._formats[partition] = max(self._formats[partition], first.journal_format)
        if isinstance(first, EpochOpened) and frame.first_sequence == 1:
            self._is_test_wallet |= first.fingerprint_key == TEST_WALLET_KEY
        times = frame.times
        return AuditContext(
            books=books,
            keys=self._keys,
            privileges=self._privileges_of(partition, frame),
            sequence=frame.first_sequence,
            at_ms=times[0],
            frame_ms=times[-1],
            journal_format=self._formats[partition],
        )

    def _privileges_of(self, partition: int, frame: JournalFrame) -> tuple[Privileges, ...]:
        if self._proof and self._proof.is_after_checkpoint(partition, frame.first_sequence):
            return self._privileges, self._since_checkpoint
        return (self._privileges,)

    def _check_events(
        self, at: AuditContext, events: Iterable[Event], callers: Iterable[Caller | None]
    ) -> Iterator[_Wait]:
        for event, caller in zip(events, callers, strict=False):
            at.caller = caller
            yield from _when_caused(self._rules.take, at, event)
            at.sequence += 1

    def end(self) -> Verification:
        books = [each for each in self._books.values() if each.partition != COORDINATOR]
        totals = totals_of(books)
        findings = self._first_findings(totals)
        reused = self._keys.reused()
        if reused is None:
            reused = self._base.reused(self._keys)
        if reused is not None and not any(each.rule == reused.rule for each in findings):
            findings.append(reused)
        result = Verification(findings, self._tips, books, totals, self._privileges)
        result.formats = dict(self._formats)
        result.is_test_wallet = self._is_test_wallet
        result.times = times_of(self._rules)
        if self._proof is not None:
            result.findings += self._proof.findings(self._tips, self._slots)
            result.checkpoint_tips = self._proof.passed
            result.since_checkpoint = self._since_checkpoint
        return result

    def _first_findings(self, totals: dict[str, Totals]) -> list[Finding]:
        """Return the findings of the first of the final checks that has any."""
        if self._findings:
            return self._findings
        if self._waiting:
            return self._without_cause()
        if unbalanced := self._unbalanced(totals):
            return unbalanced
        return self._without_original()

    def _without_cause(self) -> list[Finding]:
        """Return the events that still wait, except those that only wait for one of the others."""
        waits = [self._waiting[partition].wait for partition in sorted(self._waiting)]
        roots = [wait for wait in waits if wait.awaited not in self._waiting]
        if not roots:  # the events wait for each other, in a cycle
            roots = waits
        return [wait.finding for wait in roots]

    def _without_original(self) -> list[Finding]:
        if self._read_again != self._with_originals:
            raise FatalError("The history was replaced while it was being read. Verify it again.")
        finding = self._refunds.unsupported()
        return [finding] if finding else []

    def _unbalanced(self, totals: dict[str, Totals]) -> list[Finding]:
        """Compare the balances with the transfers in flight, not with the clearing accounts."""
        in_transit = self._rules.in_transit_minor()
        findings = []
        for currency, (positive, negative, _) in totals.items():
            sum_minor = positive + negative + in_transit[currency]
            if sum_minor != 0:
                detail = f"{currency} sums to {sum_minor} minor units"
                findings.append(Finding(None, None, "zero-sum", detail))
        return findings


def _when_caused[T](
    take: Callable[..., T], at: AuditContext, *arguments: object
) -> Generator[_Wait, None, T]:
    """Call `take` until it finds its causes, and return its result."""
    while True:
        try:
            return take(at, *arguments)
        except MissingCauseError as missing:
            wait = _Wait(missing.awaited, missing.at(at.partition, at.sequence).finding)
        yield wait
