"""Decides whether a response to STREAM.INFO comes from the stream's current leader. Pure.

NATS doesn't confirm its leadership before it responds, and a leader that is cut off keeps
responding for up to 20 s. So a response counts only under a leader lease (Ongaro, Consensus:
Bridging Theory and Practice, 6.4.1). docs/concepts/consistency.md states what that assumes.
"""

from collections.abc import Mapping
from typing import Any, Final

LEASE_NS: Final = 2_500_000_000
"""Outlasts two of NATS's heartbeats (1 s), and ends before its shortest election timeout (4 s)."""


def leader_since(info: Mapping[str, Any]) -> str | None:
    """Return when the server that sent `info` became the leader, which identifies its term.

    Followers respond too, while a stream is new or has no leader. Only a leader that has applied
    all that its predecessors committed reports a time.
    """
    since: str | None = info.get("cluster", {}).get("leader_since")
    return since


def holds_lease(info: Mapping[str, Any]) -> bool:
    """Return whether the server that sent `info` leads, and has just heard from a majority."""
    replica_count: int = info["config"]["num_replicas"]
    if replica_count == 1:
        return True
    if not leader_since(info):
        return False
    cluster = info["cluster"]
    # `active` is the time since a follower's last message, or 0 if there was none.
    heard: int = sum(0 < each["active"] < LEASE_NS for each in cluster.get("replicas", ()))
    return 1 + heard > replica_count // 2
