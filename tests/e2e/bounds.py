"""How many bad seconds and failed reads the checks of a release allow, and why.

Each bound lies above what a healthy wallet costs, which is quoted beside it, and below what a clear
regression costs. The figures are for two cores. They hold only if nothing else runs, which
`make release-check` ensures.

Change a bound before a run, never to make a finished run pass.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from tests.e2e.clients.costs import Cost

FAULT_S: Final = 30
"""How long `make availability` and `make chaos` hold a fault. The bounds assume this duration."""

_UNNOTICED: Final = 3
"""For an event that clients should not notice. Such events cost 0 bad seconds, rarely 2."""

_FAILOVER: Final = 20
"""For an event that makes NATS elect leaders. Such events cost up to 10 bad seconds, and the
slowest election makes a request wait 17 s. A wallet that waits until the fault ends has 30."""

COMPOSE_UPGRADE: Final = {
    "the previous release, without a fault": _UNNOTICED,
    # A roll costs 2 to 16, because it also replaces the only load balancer. It lasts over 110 s.
    "roll": 35,
    "roll back": 35,
    "roll again": 35,
    # These two stop nothing that a roll doesn't stop too.
    "replace readers, one of which rebuilds": 35,
    "the previous release verifies the backup": 35,
    "finalize": 8,  # costs 0 to 3, of about 20 s
    "kill host 1 for good": _FAILOVER,
    "kill and start nats-2 as well": _FAILOVER,
}
"""By step of test_upgrade_and_roll.py."""

KUBERNETES: Final = {
    # One partition. A roll costs 0 to 4, and lasts over 30 s.
    "the previous release, without a fault": _UNNOTICED,
    "roll": 12,
    "roll back": 12,
    "roll again": 12,
    "finalize": _UNNOTICED,
    "cut a node off for good": _FAILOVER,
    "restart another node's NATS server": _FAILOVER,
    # Four partitions. A rollout saturates two cores, so the machine's speed matters. Each range
    # runs from a fast machine to a slow one.
    "proxies roll, keep-alive connections": 40,  # costs 0 to 29
    "proxies roll, new connections": 40,  # costs 0 to 21; without spare CPU, up to 96
    "the whole chart rolls": 100,  # costs 11 to 89; without spare CPU, 113, which must fail
    "a node is drained, and returns": 45,  # costs 0 to 33
    "a node is cut off, until Kubernetes notices": _FAILOVER,  # costs 5 to 10
    "it stays cut off": _FAILOVER,
    "it returns": _FAILOVER,  # costs 0 to 13
}
"""By event of the tests in tests/k8s."""

AVAILABILITY: Final = {
    "control": _UNNOTICED,
    "kill-services": _UNNOTICED,
    "roll-services": _UNNOTICED,
    "roll-nats": _UNNOTICED,
    "pause-services": 10,  # costs 1 to 5, while a lease expired
    "kill-nats": _FAILOVER,
    "power-loss": _FAILOVER,
    "stall-disk": _FAILOVER,
    "full-disk": _FAILOVER,
    "isolate": _FAILOVER,
    "cut-link": _FAILOVER,
    "cut-route": _FAILOVER,
    "cut-both-routes": _FAILOVER,
    # These three take some seconds to notice, and a lossy host's services stay lossy.
    "slow-disk": 22,  # costs about 4; if the journals stay on that disk, 7 to 17
    "packet-loss": 18,  # costs 4 to 12, and 16 on a busy machine
    "starve-nats": _FAILOVER,  # costs 7 to 14; a starved server that stays the leader costs 30
    # Nothing can commit during these two, and an election may follow.
    "cut-all-links": FAULT_S + _FAILOVER,  # costs 38 to 41
    "stall-all-disks": FAULT_S + _FAILOVER,  # costs 31 to 33
}
"""By fault of `make availability` with one partition, for each trial. The faults that run only on
request have too few figures for a bound."""

SOAK_RATE: Final = 20
"""The requests a second that the soak test's bounds assume."""

SOAK_OUTAGE: Final = 90
"""For a fault of the soak test that may stop the wallet while it lasts, such as one that begins
while another host is down. Those cost up to 64. The run draws its faults at random, so a bound on
their sum would depend on the draw."""

SOAK_FAULT: Final = 25
"""For any other fault of the soak test. Those cost about 3 on average, and the longest wait is
11.5 s. A wallet that waits until the fault ends has 30."""

SOAK_BETWEEN_FAULTS: Final = 15
"""For all the time between the faults of an hour. A healthy wallet has at most 7."""

LIVENESS_MEDIAN_S: Final = 12.0
"""For the median time until two hosts serve again. A healthy wallet takes 4.8 to 7.0 s.
Twice that means that most recoveries need a second election or timeout."""

FAILED_READS_PERCENT_ONE_PARTITION: Final = 5.0
"""For all rounds of `make stale-reads` with one partition, which make over 20,000 reads. Usually
at most 70 of them fail, but a single round with a cut route can have about 200 failures."""

FAILED_READS_PERCENT: Final = 20.0
"""The same with more partitions. Of both runs together, 0.1 to 3.4 % fail, which is about 7 % of
the run with four partitions. Nearly all fail in up to five of its ten rounds with a cut route,
during which the watchdogs can't act. If that happened in all ten, it would be about 14 %."""


def exceeded(costs: Iterable[tuple[str, Cost]], bounds: Mapping[str, int]) -> list[str]:
    """Describe each event that had more bad seconds than its bound, or that lacks a bound."""
    found = []
    for event, cost in costs:
        count = len(cost.bad_seconds)
        if event not in bounds:
            found.append(f"{event}: add its bound to tests/e2e/bounds.py")
        elif count > bounds[event]:
            found.append(f"{event}: {count} bad seconds, but at most {bounds[event]} are allowed")
    return found
