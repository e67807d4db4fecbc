"""Counts the damage that this process has found, for `/metrics`.

Like the log, the counters belong to the whole process, since any layer or thread may find damage.
"""

from enum import StrEnum
from threading import Lock
from typing import Final


class Fault(StrEnum):
    """A kind of integrity fault. `proxy.metrics.families` describes each."""

    QUARANTINE = "quarantine"
    PROCESS_EXIT = "process_exit"
    DAMAGED_JOURNAL = "damaged_journal"
    LOST_MESSAGES = "lost_messages"
    CORRUPT_ARCHIVE_COPY = "corrupt_archive_copy"
    CORRUPT_STORE = "corrupt_store"
    REPAIRED_BLOCK = "repaired_block"


_counts: Final = dict.fromkeys(Fault, 0)
_lock: Final = Lock()


def count_fault(kind: Fault) -> None:
    """Count one fault. The caller logs its details."""
    with _lock:
        _counts[kind] += 1


def fault_counts() -> dict[str, int]:
    """Return the number of faults of each kind since the process started."""
    return {kind.value: count for kind, count in _counts.items()}
