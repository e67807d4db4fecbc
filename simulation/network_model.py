"""The network model of one run: message delay, loss and duplication, drawn from its seed.

Each run draws its own rates, from a nearly perfect network to one that drops 12% of published
messages. Once fault injection ends, only short delays remain.
"""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

from contracts.subjects import is_response_subject, listen_subject, query_subject
from simulation.cases import frame_fault

_CALM_COPY: Final = (0.0,)
_ANNOUNCEMENTS_LOST: Final = 0.25
"""In every run, so that two readers often disagree about what a proxy watches."""
_LISTEN_PREFIX: Final = listen_subject(0).removesuffix("0")
_QUERY_PREFIX: Final = query_subject(0).removesuffix("0")


class SeededNetworkModel:
    """A seeded, random implementation of the in-memory broker's `NetworkModel` port."""

    def __init__(self, rng: Random, faults: Counter[str], cases: Counter[str]) -> None:
        self._rng = rng
        self._faults = faults
        self._cases = cases
        self._hop_s = rng.choice((0.0002, 0.001, 0.005, 0.02))
        self._disk_s = rng.choice((0.0002, 0.002, 0.01))
        self._slow_hops = rng.choice((0.0, 0.005, 0.03))
        self._lost = rng.choice((0.0, 0.01, 0.05, 0.12))
        self._duplicated = rng.choice((0.0, 0.02, 0.10))
        self._late = rng.choice((0.0, 0.03, 0.15))
        self._late_s_max = rng.choice((0.05, 1.0, 8.0))
        self._unacknowledged = rng.choice((0.0, 0.0, 0.01))
        self.extra_disk_s = 0.0
        """What every fsync takes in addition, while all disks are slow."""
        self.is_over = False
        """Whether fault injection has ended: no more lost, late or duplicated messages."""

    def hop_s(self) -> float:
        """Return 0.5 to 2 times the run's base latency, occasionally up to 100 times more."""
        rng = self._rng
        seconds = self._hop_s * (0.5 + 1.5 * rng.random())
        if not self.is_over and rng.random() < self._slow_hops:
            self._faults["slow hop"] += 1
            seconds += rng.random() * 100 * self._hop_s
        return seconds

    def disk_s(self) -> float:
        """See the port."""
        return self._disk_s * (0.5 + self._rng.random()) + self.extra_disk_s

    def copies_s(self, subject: str) -> Sequence[float]:
        """See the port."""
        if self.is_over:
            return _CALM_COPY
        rng = self._rng
        lost = _ANNOUNCEMENTS_LOST if subject.startswith(_LISTEN_PREFIX) else self._lost
        if rng.random() < lost:
            self._count(subject, "lost")
            return ()
        copies = [self._lateness_s(subject)]
        if rng.random() < self._duplicated:
            self._count(subject, "duplicated")
            copies.append(rng.random() * self._late_s_max)
        return copies

    def loses_acknowledgement(self) -> bool:
        """See the port."""
        is_lost = not self.is_over and self._rng.random() < self._unacknowledged
        self._faults["acknowledgement lost"] += is_lost
        return is_lost

    def survivors(self, count: int) -> int:
        """See the port."""
        left = self._rng.randint(0, count)
        self._faults["unacknowledged append lost"] += count - left
        return left

    def queue_survivors(self, count: int) -> int | None:
        """See the port."""
        if self._rng.random() < 0.5:  # as likely as not
            self._faults["queue lost"] += 1
            return None
        left = self._rng.randint(max(0, count - 20), count)
        self._faults["queue tail lost"] += left < count
        return left

    def _lateness_s(self, subject: str) -> float:
        if self._rng.random() >= self._late:
            return 0.0
        self._count(subject, "late")
        return self._rng.random() * self._late_s_max

    def _count(self, subject: str, fault: str) -> None:
        self._faults[f"push {fault}"] += 1
        if subject.startswith(_QUERY_PREFIX):
            self._cases[frame_fault("query", fault)] += 1
        elif subject.startswith(_LISTEN_PREFIX):
            self._cases[frame_fault("announcement", fault)] += 1
        elif is_response_subject(subject):
            self._cases[frame_fault("response", fault)] += 1
