"""Which writer leads which partition: leases, and how partitions are distributed to the live writers.

Leadership is for liveness only. Two writers may both believe for a moment that they lead a partition.
Money is safe then because of the journal's chain (contracts.chain), not because of a lease.

All writers hear the same renewals in the same order, and distribute partitions by the same rule. So
they agree without talking. Each uses its own monotonic clock, in ms; clocks are never compared.

A writer that does not hear its own renewals may be cut off. Then the silence of others proves
nothing, and their leases last longer by the time for which it did not hear itself.
"""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final

from msgspec import Struct

LEASE_RENEWED_MS: Final = 200
LEASE_MS: Final = 700
"""A writer without a renewal for this long counts as dead. Two renewals in a row may be lost."""

_DEAF_MS: Final = 2 * LEASE_RENEWED_MS
"""A writer that has not heard its own renewals for this long may be cut off. No live writer's lease
has ended by then: its last renewal is at most one interval older."""

_WORTH_A_MOVE: Final = 2
"""A partition moves if one writer leads this many more than another. With a difference of one, the two
would only change roles."""


class Renewal(Struct, frozen=True):
    """The state of a writer, which it tells all others with each renewal."""

    ready: frozenset[int]
    """Partitions that it could lead at once."""
    leads: dict[int, int]
    """Partition → epoch, for those that it leads or still has a frame in flight for. The epoch is 0
    until it has been opened."""
    is_new: bool = False
    """Whether it reads a journal, or has just done so. Others are then preferred."""


class Leases:
    """All leases, as one writer has heard of them."""

    def __init__(self, own_id: str) -> None:
        self._own_id = own_id
        self.live: dict[str, Renewal] = {}
        """The last renewals of writers whose leases have not ended."""
        self._ends_ms: dict[str, int] = {}
        """When these leases end."""
        self.heard_itself_ms = -inf
        """When this writer last heard its own renewal."""

    def renewed(self, writer_id: str, renewal: Renewal, now_ms: int) -> None:
        """Note a writer's renewal."""
        if writer_id not in {*self.live, self._own_id}:
            # NATS keeps a dead writer's last renewal for a minute, and may deliver it again. So the
            # first renewal gets its writer no partition, and any other leader counts before it.
            renewal = Renewal(frozenset(), dict.fromkeys(renewal.leads, -1))
        self.live[writer_id], self._ends_ms[writer_id] = renewal, now_ms + LEASE_MS
        if writer_id == self._own_id:
            self._give_time(now_ms)

    def _give_time(self, now_ms: int) -> None:
        """Extend others' leases by the time for which this writer did not hear itself."""
        passed_ms, self.heard_itself_ms = now_ms - self.heard_itself_ms, now_ms
        if passed_ms > _DEAF_MS:
            for writer_id, end_ms in self._ends_ms.items():
                later_ms = end_ms + passed_ms - LEASE_RENEWED_MS
                self._ends_ms[writer_id] = int(min(later_ms, now_ms + LEASE_MS))

    def ended(self, writer_id: str) -> None:
        """Note that a writer has stopped, or its lease has ended."""
        self.live.pop(writer_id, None)
        self._ends_ms.pop(writer_id, None)

    def expire(self, now_ms: int) -> bool:
        """Remove the leases that have ended. Return False if this writer may be cut off."""
        if now_ms - self.heard_itself_ms > _DEAF_MS:
            return False
        for writer_id, end_ms in [*self._ends_ms.items()]:
            if end_ms <= now_ms:
                self.ended(writer_id)
        return True

    @property
    def leaders(self) -> dict[int, str]:
        """Partition → the live writer that leads it. Of two, the one of the later epoch counts."""
        claims = sorted(
            (epoch, writer_id, partition)
            for writer_id, renewal in self.live.items()
            for partition, epoch in renewal.leads.items()
        )
        return {partition: writer_id for _, writer_id, partition in claims}

    def assigned(self) -> dict[int, str]:
        """Return partition → the writer that should lead it."""
        ready = {writer_id: renewal.ready for writer_id, renewal in self.live.items()}
        new = {writer_id for writer_id, renewal in self.live.items() if renewal.is_new}
        return assign(ready, self.leaders, new)


def assign(
    ready: Mapping[str, Collection[int]], leaders: Mapping[int, str], new: Collection[str] = ()
) -> dict[int, str]:
    """Return partition → writer, so that live writers lead equally many, with as few moves as possible.

    `ready` has each live writer and the partitions that it could lead, `leaders` the present leaders.
    A partition moves only if its leader has two partitions more than a writer that is ready for it. A
    partition is left out if it has no leader and no writer is ready. New writers only get partitions that
    have no leader and no other ready writer.
    """
    load = dict.fromkeys(sorted(ready), 0)
    assigned: dict[int, str] = {}
    for partition, leader in sorted(leaders.items()):
        if leader in load:
            assigned[partition] = leader
            load[leader] += 1
    for partition in sorted(set().union(*ready.values()) - assigned.keys()):
        able = [writer_id for writer_id in load if partition in ready[writer_id]]
        takers = [writer_id for writer_id in able if writer_id not in new] or able
        assigned[partition] = taker = min(takers, key=load.__getitem__)
        load[taker] += 1
    settled = {writer_id: ready[writer_id] for writer_id in ready if writer_id not in new}
    while (move := _balancing_move(settled, load, assigned)) is not None:
        partition, taker = move
        load[assigned[partition]] -= 1
        load[taker] += 1
        assigned[partition] = taker
    return assigned


def _balancing_move(
    ready: Mapping[str, Collection[int]], load: Mapping[str, int], assigned: Mapping[int, str]
) -> tuple[int, str] | None:
    """Return a partition and its new writer, to balance the load; None if that is not possible."""
    if max(load.values(), default=0) - min(load.values(), default=0) < _WORTH_A_MOVE:
        return None
    for taker in sorted(ready, key=load.__getitem__):
        movable = [
            (-load[assigned[partition]], partition)
            for partition in ready[taker]
            if partition in assigned
        ]
        most, partition = min(movable, default=(0, -1))
        if -most - load[taker] >= _WORTH_A_MOVE:
            return partition, taker
    return None
