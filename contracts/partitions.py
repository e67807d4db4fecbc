"""Partitions: the partitions, and the coordinator that some ways of coordination need.

Each partition has a number, a queue and a journal. Partitions are numbered from 0.
"""

from typing import Final

from contracts.limits import PARTITION_COUNT_MAX

COORDINATOR: Final = PARTITION_COUNT_MAX
"""Number of the coordinator: the first one that no partition can have."""


def partition_name(partition: int) -> str:
    """Return a partition's name in subjects, streams and file names: "0", "1", … or "c0"."""
    return str(partition) if partition < COORDINATOR else f"c{partition - COORDINATOR}"


def partition_named(name: str) -> int:
    """Return the partition with a name that `partition_name` gave."""
    return COORDINATOR + int(name[1:]) if name.startswith("c") else int(name)


def all_partitions(partition_count: int) -> list[int]:
    """Return all partitions of a wallet: its partitions, then the coordinator."""
    return [*range(partition_count), COORDINATOR]


def partition_title(partition: int) -> str:
    """Return a partition's name for log lines and messages."""
    return (
        f"Partition {partition}"
        if partition < COORDINATOR
        else f"Coordinator {partition_name(partition)}"
    )
