"""The cuts of a backup: where the journals ended, and the messages that no part has yet.

    recent/<timeline>/cuts/000000000301    a full cut: all messages beyond the journals' parts
    recent/<timeline>/cuts/000000000302    an incremental cut: only the messages since 301
    recent/<timeline>/tails/000000000302-… those messages, for one copier's journals

Each cut is a sealed `Cut` in MessagePack. Its tips authenticate all earlier frames, through the
hash chains. It has either the messages themselves, or the hashes of their tails. All calls block.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from backup.history.source import DamagedHistoryError, proven_ms
from contracts.chain import Tip
from contracts.slot_map import SlotMap
from contracts.versions import RELEASE, Version
from infra.backup.archive import Archive
from infra.backup.base import Base, journal_base, read_base
from infra.backup.cut_counter import CutCount
from infra.backup.inventory import StoredEnd
from infra.backup.locations import Location
from infra.backup.succession import (
    Closure,
    is_confirmed,
    newest_cut_numbers,
    successors,
    superseded_by,
)
from infra.backup.timeline import (
    BrokenSealError,
    cut_name,
    seal,
    tail_name,
    timeline_of,
    timelines_with_cuts,
    unseal,
)
from infra.broker.port import StoredMessage
from infra.broker.restore_record import RestoreRecord
from infra.broker.slot_map import ObsoleteReleaseError
from infra.runtime.process import FatalError
from infra.runtime.random_ids import RandomId

IDLE_CUT_MS: Final = 10_000
"""An idle wallet gets a cut this often, which shows that it runs and that the location works."""
STALE_CUT_S: Final = 60
"""A backup whose last cut is older than this has stopped."""


class JournalCut(Struct, frozen=True):
    """The end of one journal."""

    name: str
    """The journal's `Extent.archived_as`."""
    tip: Tip
    stream_sequence: int
    """That of the tip's frame, or 0 if the journal is empty."""
    archived: int
    """The last stream sequence that the location has in a part, or 0."""
    messages: Sequence[StoredMessage]
    """Consecutive messages up to `stream_sequence`, including fenced ones.

    As in NATS, they begin with the last archived one. An incremental cut omits those that its
    predecessor has.
    """

    def after(self, stream_sequence: int) -> JournalCut:
        """Return this end with only the messages after a stream sequence."""
        return replace(self, messages=_from(stream_sequence + 1, self.messages))


class StoredTail(Struct, frozen=True):
    """An object with a cut's messages of some journals, by partition."""

    id: RandomId
    partitions: frozenset[int]
    size_bytes: int
    digest: bytes
    """Its SHA-256, through which the cut's seal covers it."""


class SplitPlan(Struct, frozen=True):
    """What `ewallet split` adds to the last cut of a stopped wallet, for a restore to carry out."""

    slots: SlotMap
    """The new wallet's slot map."""
    frames: dict[int, bytes]
    """The frame that each new account partition adds to its parent's. Empty for a renewal."""
    api_keys: str = ""
    """The stored list of API keys, which has only their hashes. Any other restore that may lose
    writes gets no keys, so that it revives none that was revoked meanwhile.
    """


class Cut(Struct, frozen=True, omit_defaults=True):
    """A consistent cut of a wallet's journals. See `backup.history.running`."""

    number: int
    full_number: int = field(name="base")
    """The number of the full cut on which this one builds. A full cut has its own."""
    slots: SlotMap
    cluster_version: Version
    taken_ms: int
    """Unix ms by the service's clock. The cut has everything that was acknowledged until then.

    In a cluster, it may lack the newest frames of a journal whose NATS server reports a stale end.
    """
    complete_ms: int
    """See `History.complete_ms`."""
    journals: dict[int, JournalCut]
    """By partition, including the coordinator."""
    split: SplitPlan | None = None
    """Later cuts keep it until the journals grow, which abandons the split."""
    count: CutCount | None = None
    """See `infra.backup.cut_counter`. A cut that was not counted repeats its predecessor's."""
    tails: tuple[StoredTail, ...] = ()
    """If there are any, `journals` have no messages."""
    has_one_server: bool = False
    """Whether NATS had one server, which makes `taken_ms` exact. Cuts before 2.7 don't say."""
    has_authentication: bool | None = None
    """See `infra.broker.authentication`. None before release 2.7."""
    restore: RestoreRecord | None = None
    """The record of the wallet's latest restore, as it was before the journals' ends were read."""
    complete_in: str = ""
    """The promise of a wallet that waits for its backup: it shows nothing beyond this cut until the
    location with this `address_of` has a later one.
    """
    api_keys: str | None = None
    """With a promise, the stored list of API keys. An incremental cut omits an unchanged one."""
    fences: tuple[int, ...] = ()
    """The cuts that one process has stored after another's promise. Their names are never freed,
    or that other process could create one again after a long pause, and take it for the newest.
    """
    closure: Closure | None = None
    """Set if a successor has stored this cut."""

    @property
    def has_waited(self) -> bool:
        """Whether this cut or an earlier one of its timeline has a promise."""
        return bool(self.complete_in or self.fences)

    @property
    def tail_names(self) -> list[str]:
        """The names of the `tails` in the location."""
        return [tail_name(self.timeline, self.number, each.id) for each in self.tails]

    @property
    def tips(self) -> dict[int, Tip]:
        """Where the journals end."""
        return {partition: journal.tip for partition, journal in self.journals.items()}

    @property
    def certain_ms(self) -> int:
        """The time through which the cut is sure to have every acknowledged write, Unix ms."""
        return self.taken_ms if self.has_one_server else proven_ms(self.tips)

    @property
    def timeline(self) -> str:
        """The id of its timeline."""
        return timeline_of(self.journals[0].name)

    @property
    def length(self) -> int:
        """See `infra.backup.succession`."""
        return sum(journal.stream_sequence for journal in self.journals.values())

    @property
    def stored_ends(self) -> dict[int, StoredEnd]:
        """How far each journal's parts must reach."""
        return {n: StoredEnd(each.name, each.archived) for n, each in self.journals.items()}

    def of(self, partitions: Collection[int] | None) -> Cut:
        """Return this cut with only some journals, or with all for None.

        Without partition 0, the result has no `timeline`.
        """
        if partitions is None:
            return self
        return replace(self, journals={each: self.journals[each] for each in partitions})

    def since(self, previous: Cut) -> Cut:
        """Return this cut without the messages that the previous one covers."""
        journals = {}
        for partition, journal in self.journals.items():
            journals[partition] = journal.after(previous.journals[partition].stream_sequence)
        return replace(self, journals=journals)

    def followed_by(self, increment: Cut) -> Cut:
        """Return the next cut with all its messages. This is the inverse of `since`."""
        if increment.full_number == increment.number:  # see `replace_cut`
            return increment
        journals = {}
        for partition, journal in increment.journals.items():
            before = self.journals[partition]
            archived = max(before.archived, journal.archived)
            messages = [*_from(archived, before.messages), *journal.messages]
            journals[partition] = replace(journal, archived=archived, messages=messages)
        api_keys = self.api_keys if increment.api_keys is None else increment.api_keys
        return replace(increment, journals=journals, api_keys=api_keys)


class _MissingTailError(BrokenSealError):
    """A tail is lost, or is being pruned with its cut."""


def store_cut(location: Location, cut: Cut, secret: str) -> None:
    """Store a cut. Raise FileExistsError if its number is taken, or another OSError."""
    location.create(cut_name(cut.timeline, cut.number), sealed_cut(cut, secret))


def replace_cut(location: Location, cut: Cut, secret: str) -> None:
    """Replace a stored incremental cut with its full form. Raise OSError if that fails."""
    location.replace(cut_name(cut.timeline, cut.number), sealed_cut(cut, secret))


def sealed_cut(cut: Cut, secret: str) -> bytes:
    """Return the content of a cut's object."""
    return seal(secret, cut_name(cut.timeline, cut.number), msgspec.msgpack.encode(cut))


def load_cut(location: Location, timeline: str, number: int, secret: str | None) -> Cut:
    """Return one cut as it is stored.

    Raise BrokenSealError if the cut is damaged, forged or misplaced, ObsoleteReleaseError if its
    wallet has turned on a newer version, and OSError if it can't be read.
    """
    name = cut_name(timeline, number)
    try:
        cut = msgspec.msgpack.decode(unseal(secret, name, location.get(name)), type=Cut)
    except msgspec.DecodeError as error:
        raise BrokenSealError(f"{name} is not a cut that this version can read") from error
    if (
        0 not in cut.journals
        or cut.timeline != timeline
        or not 0 < cut.full_number <= cut.number == number
    ):
        raise BrokenSealError(f"{name} has the content of another cut")
    if cut.cluster_version > RELEASE:
        raise ObsoleteReleaseError(cut.cluster_version)
    return cut


def store_tail(
    location: Location,
    timeline: str,
    number: int,
    tail_id: RandomId,
    journals: Mapping[int, JournalCut],
) -> StoredTail:
    """Store the messages of some journals for the cut with this number.

    Raise OSError if the location can't be written.
    """
    content = msgspec.msgpack.encode({n: journal.messages for n, journal in journals.items()})
    tail = StoredTail(tail_id, frozenset(journals), len(content), sha256(content).digest())
    location.create(tail_name(timeline, number, tail.id), content)
    return tail


def load_tails(location: Location, cut: Cut, partitions: Collection[int] | None = None) -> Cut:
    """Return `cut.of(partitions)`, with its tails' messages.

    Raise BrokenSealError if a tail is missing, damaged or forged, and OSError if the location can't
    be read.
    """
    journals = dict(cut.of(partitions).journals)
    for name, tail in zip(cut.tail_names, cut.tails, strict=True):
        if tail.partitions.isdisjoint(journals):
            continue
        needed = f"{cut_name(cut.timeline, cut.number)} needs {name}"
        try:
            content = location.get(name)
        except FileNotFoundError:
            raise _MissingTailError(f"{needed}, which is missing") from None
        if sha256(content).digest() != tail.digest:
            raise BrokenSealError(f"{needed}, which is damaged or forged")
        try:
            messages = msgspec.msgpack.decode(content, type=dict[int, list[StoredMessage]])
        except msgspec.DecodeError as error:
            raise BrokenSealError(f"{needed}, which this version can't read") from error
        for partition in journals.keys() & messages.keys():
            journals[partition] = replace(journals[partition], messages=messages[partition])
    return replace(cut, journals=journals, tails=())


def read_cut(
    location: Location, timeline: str, secret: str | None, partitions: Collection[int] | None = None
) -> Cut:
    """Return a timeline's newest cut, with all messages beyond the parts. See also `Cut.of`.

    Without a secret it is not authenticated. Raise FatalError if there is no cut, or if one that it
    needs is damaged, forged or missing: only the operator may settle for an older one. Raise
    ObsoleteReleaseError if the wallet has turned on a newer version, and OSError if the location
    can't be read.
    """
    numbers = newest_cut_numbers(location, timeline, secret)
    if not numbers:
        raise _no_cut_error(location)
    while True:
        number = numbers[-1]
        try:
            full = load_cut(location, timeline, number, secret)
            # A copy of the location may have missed `replace_cut`, and so needs an earlier cut.
            while full.full_number != number:
                number = full.full_number
                full = load_cut(location, timeline, number, secret)
            cut = load_tails(location, full, partitions)
            for number in range(full.number + 1, numbers[-1] + 1):
                increment = load_cut(location, timeline, number, secret)
                cut = cut.followed_by(load_tails(location, increment, partitions))
        except (FileNotFoundError, _MissingTailError) as error:
            tried = numbers[-1]
            numbers = newest_cut_numbers(location, timeline, secret)
            if max(numbers, default=0) > tried:
                continue  # a backup service has superseded it meanwhile
            if isinstance(error, _MissingTailError):
                raise _unusable_error(location, str(error)) from None
            raise _unusable_error(location, f"{cut_name(timeline, number)} is missing") from None
        except BrokenSealError as error:
            _check_not_foreign_closure(location, timeline, number)
            raise _unusable_error(location, str(error)) from error
        else:
            return cut


def base_of(location: Location, cut: Cut, secret: str | None) -> Base | None:
    """Return the base of a cut's history, if it has one.

    Raise FatalError if the base is newer, so that nothing leads to the cut. Raise OSError if the
    location can't be read.
    """
    base = read_base(location, cut.timeline, secret)
    for partition, journal in cut.journals.items():
        if journal.stream_sequence < journal_base(base, partition).stream_sequence:
            raise FatalError(
                f"{location} has no cut since its base. Start the wallet's backup service, or run"
                " `ewallet backup base` again."
            )
    return base


def choose_timeline(location: Location, wanted: str | None, secret: str | None = None) -> str:
    """Return the wanted timeline, or the only one that no other has succeeded.

    Raise FatalError if there is no such timeline or several are possible, and OSError if the
    location can't be read. Release 1.2 stored no claims, and its newest timeline may be a
    rehearsal's, so this never guesses.
    """
    found = timelines_with_cuts(location)
    if not found:
        raise _no_cut_error(location)
    if wanted is not None and wanted in found:
        return wanted
    current = current_timelines(location, found, secret)
    if wanted is None and len(current) == 1:
        return current[0]
    problem = f"no timeline {wanted}" if wanted else "several timelines"
    raise FatalError(
        f"{location} has {problem}. Name one of {', '.join(found)} with --timeline. To compare"
        f" them, run `ewallet backup status {location}`."
    )


def current_timelines(location: Location, found: Sequence[str], secret: str | None) -> list[str]:
    """Return those of some timelines with cuts that no other has succeeded, normally one.

    Raise OSError if the location can't be read.
    """
    superseded = successors(location, found, secret)
    current = [each for each in found if each not in superseded]
    if len(current) > 1:  # of two concurrent restores, the one that lost may have stored a cut
        unconfirmed = [each for each in current if not is_confirmed(location, each, None)]
        lost = [each for each in unconfirmed if superseded_by(location, each, secret)]
        current = [each for each in current if each not in lost] or current
    return current


def journal_messages(
    location: Location, journal: JournalCut, first: int = 1
) -> Iterator[Sequence[StoredMessage]]:
    """Yield a journal's messages from stream sequence `first` up to the cut, a part at a time.

    The caller must verify that their chain leads to `journal.tip`. Raise FatalError if a part is
    missing, and the errors of `Archive.messages`.
    """
    archive = Archive(location)
    while first < journal.archived:
        messages = archive.messages(journal.name, first)[: journal.archived - first]
        if not messages:
            raise FatalError(
                f"{location} lacks the part of {journal.name} with stream sequence {first}. Restore"
                " that file from a copy or an earlier version."
            )
        yield messages
        first += len(messages)
    if rest := _from(first, journal.messages):
        yield rest


def _from(first: int, messages: Sequence[StoredMessage]) -> Sequence[StoredMessage]:
    """Return the consecutive messages from stream sequence `first` on."""
    return messages[max(first - messages[0].sequence, 0) :] if messages else messages


def _no_cut_error(location: Location) -> FatalError:
    return FatalError(
        f"{location} has no backup. Name a backup file, or a location in which the"
        " backup service has stored its first cut."
    )


def _check_not_foreign_closure(location: Location, timeline: str, number: int) -> None:
    """Raise FatalError if a cut fails its check because a restore without the secret stored it."""
    with suppress(BrokenSealError):
        if load_cut(location, timeline, number, secret="").closure:
            raise FatalError(
                f"A restore that lacked this timeline's secret has closed it, with {location}/"
                f"{cut_name(timeline, number)}. That cut has no transfers. If that restore's wallet"
                " has never run, move the cut away, and run this command again."
            )


def _unusable_error(location: Location, problem: str) -> DamagedHistoryError:
    message = (
        f"{location}/{problem}. If the secret is right, restore that file from a copy or an earlier"
        " version. Or move it and all later cuts away, which discards their transfers, and"
        " restore with --incomplete."
    )
    return DamagedHistoryError(None, None, problem, message)
