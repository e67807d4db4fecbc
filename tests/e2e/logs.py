"""Keep the logs of all services if clients waited for longer than a fault explains."""

from pathlib import Path

from tests.e2e.clients.costs import Cost
from tests.e2e.clients.load import PacedBank
from tests.e2e.cluster import Cluster

UNEXPLAINED_S = 11.0
"""A longer stall needs investigation, because a NATS cluster elects a leader sooner."""


def is_unexplained(cost: Cost) -> bool:
    """Return whether a client waited for so long."""
    return max(cost.longest_s, cost.longest_read_s) > UNEXPLAINED_S


def keep_logs(cluster: Cluster, bank: PacedBank, fault: str, stem: Path) -> Path:
    """Write the waiting times of the current load, and the logs of all services, into a file.

    The name of the file is `stem`, the Unix time when the load began, and `.log`.
    """
    began = bank.began
    path = stem.with_suffix(f".{began.unix_s:.0f}.log")
    waited = [
        f"{each.name} to {each.payee}: sent {each.at.requested_s - began.monotonic_s:.1f} s"
        f" after the load began, response {each.at.length_s:.1f} s later: {each.reported}"
        for each in bank.history.transfers.values()
        if each.at.requested_s >= began.monotonic_s and each.at.length_s > 1
    ]
    output = cluster.logs_since(began.unix_s)
    path.write_text("\n".join([f"{fault}; load begun at {began.unix_s:.3f}", *waited, output]))
    return path
