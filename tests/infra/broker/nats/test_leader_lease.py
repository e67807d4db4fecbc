"""A journal's end counts only if it comes from a leader that has just heard from a majority."""

import pytest

from infra.broker.nats.leader_lease import holds_lease


@pytest.mark.parametrize(
    ("silences_s", "is_leader", "holds"),
    [
        ([], False, True),  # a single server
        ([0.1, 0.1], True, True),
        ([2.4, 60], True, True),
        ([2.5, 60], True, False),
        ([0, 0], True, False),  # it has never heard from them
        ([0.1, 0], False, False),  # a follower that hears from its leader
        ([0.1, 60, 60, 60], True, False),
        ([0.1, 0.1, 60, 60], True, True),
    ],
)
def test_a_lease_needs_a_majority(silences_s: list[float], *, is_leader: bool, holds: bool) -> None:
    cluster = {"leader": "a", "replicas": [{"active": int(s * 1e9)} for s in silences_s]}
    if is_leader:
        cluster["leader_since"] = "2026-01-02T03:04:05Z"
    info = {"config": {"num_replicas": 1 + len(silences_s)}, "cluster": cluster}
    assert holds_lease(info) == holds
