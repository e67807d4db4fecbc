"""Checks the promise of waiting wallets, at each delivery to a client and each change of a cut.

1. The newest cut of a timeline can be restored. If it has a promise, it has all that was shown.
2. A waiting wallet shows a new event only once a cut with a promise has it.
3. A wallet serves no linearizable read that was sent after its timeline was closed.
4. Once a restored wallet serves, it has all that its predecessor has shown or will show, and no
   other wallet from that predecessor ever serves.

These rules use the cuts' format, and none of the product's decisions. Now and then the real restore
reads the location too, and must agree with them.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from functools import partial
from random import Random
from typing import Final, NamedTuple

from backup.history.stored_cuts import Cut, choose_timeline, load_cut, read_cut
from contracts.messages.results import Result
from infra.backup.timeline import BrokenSealError
from infra.runtime.process import FatalError
from simulation.audit.books import Books, InvariantError, check
from simulation.backup.location import Change
from simulation.backup.restore import why_lossy
from simulation.cases import RESTORE_REHEARSED, SHOWN_AFTER_CUT
from simulation.processes import BACKUP_SECRET, Delivery
from simulation.waiting.deliveries import is_linearizable_read, positions_in
from simulation.world import World

_REHEARSED_SHARE: Final = 0.05
"""The share of ordinary changes after which a restore reads the location."""


class Moment(NamedTuple):
    """A time at which the newest cut had a promise."""

    change_count: int
    """How many changes the location had had."""
    shown: Mapping[int, int]
    """By partition, the latest sequence that a client saw before the next change."""


class _Timeline:
    """What the location has of one wallet, and what that wallet's clients have seen."""

    def __init__(self) -> None:
        self.cuts: dict[int, Cut | None] = {}
        """The objects that exist, by number. None for one that is not a cut."""
        self.shown = Counter[int]()
        """By partition, the latest sequence that a client has seen."""
        self.showable = Counter[int]()
        """By partition, the latest sequence that was promised, or that predates the waiting."""
        self.origin: Cut | None = None
        """The cut of another timeline from which the wallet was restored."""
        self.has_served = False
        """Whether a client has had an outcome or a linearizable read."""
        self.closed_at_s: float | None = None

    @property
    def newest(self) -> Cut | None:
        return self.cuts[max(self.cuts)] if self.cuts else None

    def allow(self, sequences: Mapping[int, int]) -> None:
        self.showable |= Counter(sequences)


def check_has(cut: Cut, shown: Mapping[int, int]) -> None:
    """Raise InvariantError if a wallet that is restored from a cut would lack an event."""
    for partition, sequence in shown.items():
        end = cut.tips[partition % cut.slots.partition_count].sequence  # a fork's is its parent's
        check(
            sequence <= end,
            f"a client saw event {sequence} of partition {partition}, but cut {cut.number} of"
            f" timeline {cut.timeline} ends at {end}",
        )


class PromiseAudit:
    """Follows one location, and the clients of all wallets that use it."""

    def __init__(self, world: World, books: Books, rng: Random) -> None:
        self._world = world
        self._books = books
        self._rng = rng
        self._location = world.location
        self._timelines = defaultdict[str, _Timeline](_Timeline)
        self._moments: list[Moment] = []
        for path in sorted(self._location.path.glob("recent/*/cuts/*")):
            if path.name.isdecimal():
                self._load(path.parent.parent.name, int(path.name))
        self._location.listeners.append(world.guarded(self._take_change))
        self.watch(world)

    def watch(self, machine: World) -> None:
        """Check what reaches the clients of a machine's wallet."""
        machine.observers.append(machine.guarded(partial(self._take_delivery, machine)))

    def note_waiting(self, sequences: Mapping[int, int]) -> None:
        """Note where the journals end when the wallet begins to wait."""
        self._timeline_of(self._world).allow(sequences)

    def shown_if_waiting(self, partition: int) -> int | None:
        """Return the latest sequence that a client has seen, or None unless the wallet waits."""
        if not self._world.waits:
            return None
        self._timeline_of(self._world)
        lineage = self._lineage(self._world.timeline)
        return max(self._timelines[each].shown[partition] for each in lineage)

    def is_closed(self, machine: World) -> bool:
        """Return whether a restore has closed the timeline of a machine's wallet."""
        return self._timeline_of(machine).closed_at_s is not None

    def random_moment(self, rng: Random) -> Moment | None:
        """Return a past moment at which the newest cut had a promise, if there was one."""
        return rng.choice(self._moments) if self._moments else None

    def _timeline_of(self, machine: World) -> _Timeline:
        timeline = self._timelines[machine.timeline]
        if timeline.origin is None and (origin := machine.restored_from):
            timeline.origin = origin
            count = origin.slots.partition_count
            partitions = range(machine.slots.partition_count)
            timeline.allow({each: origin.tips[each % count].sequence for each in partitions})
        return timeline

    def _lineage(self, name: str) -> Iterator[str]:
        """Yield a timeline, and then those from which it descends."""
        yield name
        while origin := self._timelines[name].origin:
            name = origin.timeline
            yield name

    # --- deliveries ---

    def _take_delivery(self, machine: World, delivery: Delivery) -> None:
        name = machine.timeline
        timeline = self._timeline_of(machine)
        for partition, sequence in positions_in(delivery, self._books):
            if sequence <= timeline.shown[partition]:
                continue
            timeline.shown[partition] = sequence
            if machine.waits:
                check(
                    sequence <= timeline.showable[partition],
                    f"event {sequence} of partition {partition} was shown before a cut of timeline"
                    f" {name} promised it, in {delivery.response}",
                )
                machine.cases[SHOWN_AFTER_CUT] += 1

        is_read = is_linearizable_read(delivery)
        if is_read and timeline.closed_at_s is not None:
            check(
                delivery.sent_at_s < timeline.closed_at_s,
                f"timeline {name} was closed at {timeline.closed_at_s:.4f} s, but has served the"
                f" linearizable {delivery.request} of {delivery.sent_at_s:.4f} s",
            )
        if is_read or isinstance(delivery.response, Result):
            timeline.has_served = True
        self._check_promise(name)
        self._check_successions()

    def _check_promise(self, name: str) -> None:
        """Check the cut that a restore would read: without any, a predecessor's."""
        cuts = (self._timelines[each].newest for each in self._lineage(name))
        newest = next(filter(None, cuts), None)
        if newest and newest.complete_in:
            check_has(newest, self._timelines[name].shown)

    def _check_successions(self) -> None:
        successors: dict[str, str] = {}
        for name, timeline in list(self._timelines.items()):
            if timeline.has_served and (origin := timeline.origin):
                first = successors.setdefault(origin.timeline, name)
                check(first == name, f"timelines {first} and {name} both succeed {origin.timeline}")
                check_has(origin, self._timelines[origin.timeline].shown)

    # --- the location ---

    def _take_change(self, change: Change) -> None:
        self._note_moment()
        for machine in self._world.machines:
            self._timeline_of(machine)
        match change.name.split("/"):
            case ["recent", name, "cuts", number]:
                is_ordinary = self._take_cut(name, int(number), change)
            case ["recent", _, "claim" | "confirmed"]:
                is_ordinary = False
            case _:
                is_ordinary = True
        if not is_ordinary or self._rng.random() < _REHEARSED_SHARE:
            self._rehearse()

    def _note_moment(self) -> None:
        """Remember the state that the latest change has ended."""
        timeline = self._timeline_of(self._world)
        newest = timeline.newest
        if newest and newest.complete_in and timeline.has_served:
            self._moments.append(Moment(len(self._location.changes) - 1, dict(timeline.shown)))

    def _take_cut(self, name: str, number: int, change: Change) -> bool:
        """Check a change of a cut. Return whether the timeline's state is the same as before."""
        timeline = self._timelines[name]
        before = timeline.newest
        if change.content is None:
            del timeline.cuts[number]
        else:
            self._load(name, number)
        newest = self._restorable(name)
        self._check_promise(name)
        if newest.complete_in:
            timeline.allow({partition: tip.sequence for partition, tip in newest.tips.items()})
        if before is None:
            return False

        if before.closure:
            is_still_closed = newest.closure is not None and newest.tips == before.tips
            check(is_still_closed, f"cut {newest.number} has reopened timeline {name}")
        elif newest.closure:
            self._world.trace.record(f"timeline {name} is closed by {newest.closure.successor}")
            timeline.closed_at_s = self._world.now_s()
        return (newest.complete_in, newest.closure) == (before.complete_in, before.closure)

    def _load(self, name: str, number: int) -> None:
        try:
            cut = load_cut(self._location, name, number, BACKUP_SECRET)
        except BrokenSealError:
            cut = None
        self._timelines[name].cuts[number] = cut

    def _restorable(self, name: str) -> Cut:
        """Return a timeline's newest cut, if all cuts since a full one exist."""
        cuts = self._timelines[name].cuts
        newest = self._timelines[name].newest
        if newest is None:
            raise InvariantError(f"timeline {name} doesn't end with a cut")
        for number in range(newest.number, newest.full_number - 1, -1):
            check(cuts.get(number) is not None, f"cut {newest.number} of {name} lacks cut {number}")
        full = cuts[newest.full_number]
        is_full = full is not None and full.full_number == full.number
        check(is_full, f"cut {newest.number} of timeline {name} builds on an incremental cut")
        return newest

    def _rehearse(self) -> None:
        """Read the location as a restore would if all machines were lost now."""
        location = self._location
        if not any(each.cuts for each in self._timelines.values()):
            return
        try:
            cut = read_cut(location, choose_timeline(location, None, BACKUP_SECRET), BACKUP_SECRET)
        except FatalError as error:
            raise InvariantError(f"the location can't be restored now: {error}") from None
        self._world.cases[RESTORE_REHEARSED] += 1
        newest = self._restorable(cut.timeline)
        check(cut.tips == newest.tips, f"a restore reads cut {cut.number}, not {newest.number}")
        if reason := why_lossy(location, cut):
            is_promised = newest.complete_in == str(location.path.resolve())
            check(not is_promised, f"a restore would be incomplete, because {reason}")
            return

        unrelated = dict(self._timelines)
        inherited: Cut | None = cut
        while inherited:
            timeline = self._timelines[inherited.timeline]
            unrelated.pop(inherited.timeline, None)
            check_has(inherited, timeline.shown)
            inherited = timeline.origin
        for name, timeline in unrelated.items():
            check(
                not timeline.has_served,
                f"a lossless restore would read timeline {cut.timeline}, but {name} has served",
            )
