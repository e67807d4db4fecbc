"""Partition numbers and names.

Each partition has a number, a queue and a journal. Those that hold accounts are numbered from 0.
The coordinator, which some commit protocols need, is a special partition without accounts.
"""

from typing import Final

from contracts.limits import PARTITION_COUNT_MAX

COORDINATOR: Final = PARTITION_COUNT_MAX
"""The coordinator's number: the first that no account partition can have."""


def partition_name(partition: int) -> str:
    """Return a partition's name in subjects, streams and file names: "0", "1", … or "c0"."""
    return str(partition) if partition < COORDINATOR else f"c{partition - COORDINATOR}"


def parse_partition_name(name: str) -> int:
    """Return the partition for a name: the inverse of `partition_name`."""
    return COORDINATOR + int(name[1:]) if name.startswith("c") else int(name)


def all_partitions(partition_count: int) -> list[int]:
    """Return the account partitions of a wallet, followed by the coordinator."""
    return [*range(partition_count), COORDINATOR]


def partition_title(partition: int) -> str:
    """Return a partition's name for log lines and messages."""
    return (
        f"Partition {partition}"
        if partition < COORDINATOR
        else f"Coordinator {partition_name(partition)}"
    )
