"""Each writer derives the leader of every partition from the renewals that it receives."""

from collections.abc import Collection, Iterable
from itertools import accumulate

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from writer.leadership.leases import LEASE_MS, LEASE_RENEWED_MS, Leases, Renewal

PARTITIONS = range(4)
COORDINATOR = 1024
ALL = [*PARTITIONS, COORDINATOR]

Renewals = Iterable[tuple[int, str]]
"""(time, writer id) of each received renewal."""


def renewal_of(ready: Collection[int], leads: Collection[int], epoch: int = 1) -> Renewal:
    return Renewal(frozenset(ready), dict.fromkeys(leads, epoch))


def all_heard(own_id: str, **renewals: Renewal) -> Leases:
    """Return the leases of a writer that has received two renewals from every other."""
    leases = Leases(own_id)
    for writer_id, renewal in 2 * [*renewals.items()]:
        leases.renewed(writer_id, renewal, 0)
    return leases


def to_lead(leases: Leases, own_id: str = "b") -> list[int]:
    """Return the partitions that a writer takes or keeps."""
    assigned, leaders = leases.assigned(), leases.leaders
    return [
        partition
        for partition, heir in assigned.items()
        if heir == own_id == leaders.get(partition, heir)
    ]


def listen(leases: Leases, renewals: Renewals, until_ms: int) -> set[str]:
    """Receive all renewals before a time, and return the writers whose leases expired."""
    over = set[str]()
    for at_ms, writer_id in sorted(renewals):
        if at_ms < until_ms:
            leases.renewed(writer_id, renewal_of(ALL, ()), at_ms)
            living = set(leases.live)
            leases.expire(at_ms)
            over |= living - set(leases.live)
    return over


def every(interval_ms: int, from_ms: int, until_ms: int) -> Iterable[int]:
    """Return the times of regular renewals."""
    return range(from_ms, until_ms, interval_ms)


def heard(writer_id: str, *times_ms: Iterable[int]) -> list[tuple[int, str]]:
    return [(at_ms, writer_id) for times in times_ms for at_ms in times]


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_all_writers_assign_alike_whatever_they_received_first(order: str) -> None:
    views = []
    for own_id in "ab":
        leases = Leases(own_id)
        for writer_id in 2 * order:
            leases.renewed(writer_id, renewal_of(ALL, ()), 0)
        views.append(to_lead(leases, own_id))
    assert sorted(views[0] + views[1]) == sorted(ALL)


def test_a_silent_writer_is_presumed_dead_when_its_lease_expires() -> None:
    leases = Leases("b")
    leases.renewed("b", renewal_of(ALL, ()), 0)
    leases.renewed("a", renewal_of(ALL[1:], [0]), 0)
    listen(leases, heard("b", every(LEASE_RENEWED_MS, 0, LEASE_MS)), LEASE_MS)
    assert 0 not in to_lead(leases)
    leases.expire(LEASE_MS - 1)
    assert 0 not in to_lead(leases)
    leases.expire(LEASE_MS)
    assert to_lead(leases) == ALL


def test_a_writer_that_was_cut_off_takes_nothing_until_others_had_time() -> None:
    leases = Leases("b")
    leases.renewed("a", renewal_of([], ALL), 0)
    deaf_until = 10 * LEASE_MS
    leases.expire(deaf_until)
    leases.renewed("b", renewal_of(ALL, ()), deaf_until)
    assert to_lead(leases) == [], "a may live"
    over_ms = deaf_until + LEASE_MS
    listen(leases, heard("b", every(LEASE_RENEWED_MS, deaf_until, over_ms)), over_ms)
    assert to_lead(leases) == []
    leases.expire(over_ms)
    assert to_lead(leases) == ALL


def test_a_writer_that_misses_its_own_renewals_presumes_no_other_dead() -> None:
    leases = Leases("b")
    leases.renewed("b", renewal_of(ALL, ()), 0)
    leases.renewed("a", renewal_of([], ALL), 0)
    leases.expire(LEASE_MS)
    assert "a" in leases.live
    assert to_lead(leases) == []


@pytest.mark.parametrize(
    ("own", "other", "over_ms"),
    [
        ([200, 400, 600], [], 700),
        ([100, 300, 500, 650], [], 700),
        ([400], [], 700),
        ([401], [], 901),
        ([490], [], 990),
        ([200, 690], [], 990),
        ([460, 660], [300], 1_160),
        ([590], [900], 1_600),
        ([5_000], [], 5_500),
    ],
    ids=[
        "heard in time: the other is dead after its lease",
        "at any other time: the same",
        "a moment before it might be deaf: the same",
        "one is late by 201 ms: so is the other's end",
        "one is late by 290 ms",
        "the same, when the other's lease was nearly over",
        "one is late and the other was heard meanwhile: no more than a whole lease",
        "the other is heard again meanwhile",
        "none for longer than a lease",
    ],
)
def test_leases_are_extended_while_a_writer_misses_its_own_renewals(
    own: list[int], other: list[int], over_ms: int
) -> None:
    leases = Leases("b")
    regular = every(LEASE_RENEWED_MS, own[-1], over_ms)
    listen(leases, heard("b", [0], own, regular) + heard("a", [0], other), over_ms)
    assert "a" in leases.live
    leases.expire(over_ms)
    assert "a" not in leases.live


@given(st.lists(st.integers(1, 2 * LEASE_RENEWED_MS), min_size=8), st.integers(0, 199))
def test_a_dead_writers_lease_expires_however_unevenly_renewals_arrive(
    intervals: list[int], died_ms: int
) -> None:
    """This holds even if fewer than half of the writer's own renewals arrive."""
    leases = Leases("b")
    own = [*accumulate(intervals, initial=0)]
    own += every(LEASE_RENEWED_MS, own[-1], died_ms + LEASE_MS)
    over_ms = died_ms + LEASE_MS
    listen(leases, heard("b", own) + heard("a", [died_ms]), over_ms)
    assert "a" in leases.live
    leases.expire(over_ms)
    assert "a" not in leases.live


@given(st.integers(0, LEASE_MS), st.integers(401, LEASE_MS - LEASE_RENEWED_MS))
def test_losing_an_own_renewal_delays_failure_detection_by_under_three_intervals(
    last_ms: int, gap_ms: int
) -> None:
    """The other writer died at 0, and the last timely renewal arrives at `last_ms`."""
    leases = Leases("b")
    over_ms = LEASE_MS + 3 * LEASE_RENEWED_MS
    own = [*every(-LEASE_RENEWED_MS, last_ms, -LEASE_MS)]
    own += every(LEASE_RENEWED_MS, last_ms + gap_ms, over_ms)
    listen(leases, heard("b", own) + heard("a", [0]), over_ms)
    leases.expire(over_ms)
    assert "a" not in leases.live


@given(st.lists(st.integers(1, 1_000)))
@example(20 * [550])
@example(10 * [550, 200])
def test_a_writer_whose_own_renewals_are_always_late_still_replaces_a_dead_one(
    intervals: list[int],
) -> None:
    """The other writer died at 0. Renewals may come at any times, as long as they come."""
    leases = Leases("b")
    own = [*accumulate([*intervals, *(8 * [550, 200])], initial=0)]
    listen(leases, heard("b", own) + heard("a", [0]), own[-1])
    leases.expire(own[-1])
    assert "a" not in leases.live


intervals = st.lists(st.integers(LEASE_RENEWED_MS, LEASE_RENEWED_MS + 30), min_size=30, max_size=30)
REGULAR = 30 * [LEASE_RENEWED_MS]


@given(st.integers(0, 3_000), st.integers(0, LEASE_RENEWED_MS), intervals, intervals)
@example(600, 100, REGULAR, REGULAR)
def test_while_no_renewals_arrive_no_writer_is_presumed_dead(
    silent_ms: int, later_ms: int, of_a: list[int], of_b: list[int]
) -> None:
    """NATS briefly delivers no renewals, and all writers keep sending them."""
    silence = range(1_000, 1_000 + silent_ms)
    tried = heard("a", accumulate(of_a, initial=0)) + heard("b", accumulate(of_b, initial=later_ms))
    renewals = [(at_ms, writer_id) for at_ms, writer_id in tried if at_ms not in silence]
    until_ms = len(REGULAR) * LEASE_RENEWED_MS
    assert "b" not in listen(Leases("a"), renewals, until_ms)
    assert "a" not in listen(Leases("b"), renewals, until_ms)


def test_a_writer_that_stops_is_replaced_at_once() -> None:
    leases = Leases("b")
    leases.renewed("b", renewal_of(ALL, ()), 0)
    leases.renewed("a", renewal_of([], ALL), 0)
    assert to_lead(leases) == []
    leases.ended("a")
    assert to_lead(leases) == ALL


def test_a_new_writer_gets_its_share_when_it_is_ready() -> None:
    leases = Leases("a")
    leases.renewed("a", renewal_of([], ALL), 0)
    leases.renewed("b", renewal_of([], ()), 0)
    assert leases.assigned() == dict.fromkeys(ALL, "a")
    leases.renewed("b", renewal_of(ALL, ()), 1)
    assert [partition for partition, heir in leases.assigned().items() if heir == "b"] == [0, 1]


def test_a_leader_that_failed_is_replaced_by_the_least_loaded_ready_writer() -> None:
    for writer_id in "abc":
        leases = all_heard(
            writer_id,
            a=renewal_of([], [3]),
            b=renewal_of([0], [1, 2]),
            c=renewal_of([0], [COORDINATOR]),
        )
        assert leases.assigned()[0] == "c"


@pytest.mark.parametrize(("epoch_of_a", "leader"), [(1, "b"), (2, "b"), (3, "a")])
def test_of_two_writers_that_both_lead_the_later_epoch_wins(epoch_of_a: int, leader: str) -> None:
    """The other one was paused, and its frames are fenced."""
    leases = all_heard("a", a=renewal_of([], [0], epoch_of_a), b=renewal_of([], [0], 2))
    assert leases.leaders == leases.assigned() == {0: leader}
