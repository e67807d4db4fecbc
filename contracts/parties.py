"""Parties: the partitions, and the coordinator that some ways of coordination need.

Each party has a number, a queue and a journal. Partitions are numbered from 0.
"""

from typing import Final

from contracts.limits import PARTITION_COUNT_MAX

COORDINATOR: Final = PARTITION_COUNT_MAX
"""Number of the coordinator: the first one that no partition can have."""


def party_name(party: int) -> str:
    """Return a party's name in subjects, streams and file names: "0", "1", … or "c0"."""
    return str(party) if party < COORDINATOR else f"c{party - COORDINATOR}"


def party_named(name: str) -> int:
    """Return the party with a name that `party_name` gave."""
    return COORDINATOR + int(name[1:]) if name.startswith("c") else int(name)


def parties(partition_count: int) -> list[int]:
    """Return all parties of a wallet: its partitions, then the coordinator."""
    return [*range(partition_count), COORDINATOR]


def party_title(party: int) -> str:
    """Return a party's name for log lines and messages."""
    return f"Partition {party}" if party < COORDINATOR else f"Coordinator {party_name(party)}"
