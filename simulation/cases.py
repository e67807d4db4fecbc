"""The hard cases. Every long series of runs must have reached all of them, and each run some."""

from collections import Counter
from typing import Final

from contracts.coordination import COORDINATION_NAMES, Coordination
from contracts.protocols import PROTOCOLS
from simulation.processes import WriterProcess
from writer.core.coordinator import Coordinator
from writer.core.idempotency import IdempotencyStore

EMPTY_CANCEL: Final = "empty cancel"
SUSPENDED_TRY: Final = "suspended try"
DUPLICATE_CONFIRM: Final = "duplicate confirm"
HOLD_EXPIRED: Final = "hold expired"
STALE_FRAME: Final = "stored frame that does not chain"
FORBIDDEN: Final = "debit of a stranger rejected"
FORMER_OWNER: Final = "retry by a former owner"
SETTINGS_CHANGED: Final = "terms of an account changed"
TIMED_OUT: Final = "coordination timed out"
RECOVERED: Final = "recovered from a snapshot"
WHOLE_JOURNAL: Final = "recovered from the whole journal"
SEALED: Final = "history written to files"
MERGED: Final = "files of a history merged"
ARCHIVED: Final = "part of a journal archived"
OLD_ID: Final = "transaction id found in a file"
ARCHIVE_READ: Final = "journal read from the archive"


def death(protocol: Coordination, stage: str) -> str:
    """Return the name of a case: a coordinator dies while a transfer is in this stage."""
    return f"coordinator died: {COORDINATION_NAMES[protocol]} {stage}"


def killed(case: str) -> str:
    """Return the name of a case: a process dies in the middle of another case."""
    return f"killed meanwhile: {case}"


OF_EACH_RUN: Final = (
    SEALED,
    MERGED,
    ARCHIVED,
    killed(SEALED),
    killed(MERGED),
    killed(ARCHIVED),
    OLD_ID,
    ARCHIVE_READ,
)
"""Cases that each run must reach."""

NEEDED: Final = (
    *OF_EACH_RUN,
    EMPTY_CANCEL,
    SUSPENDED_TRY,
    DUPLICATE_CONFIRM,
    HOLD_EXPIRED,
    STALE_FRAME,
    FORBIDDEN,
    FORMER_OWNER,
    SETTINGS_CHANGED,
    TIMED_OUT,
    RECOVERED,
    WHOLE_JOURNAL,
    *(death(protocol, stage) for protocol, table in PROTOCOLS.items() for stage in table.stages),
)
"""Cases that a long series of runs must reach, or it has not tested them."""


def note_death(writer: WriterProcess, cases: Counter[str]) -> None:
    """Count the stages in which a coordinator dies, and how epochs began."""
    for led in writer.led:
        cases[RECOVERED] += led.snapshots.restored_sequence > 0
        cases[WHOLE_JOURNAL] += led.snapshots.restored_sequence == 0 and writer.starts > 1
    for leader in writer.leaders:
        if isinstance(leader.machine.rules, Coordinator):
            running = leader.machine.rules.running.values()
            cases.update({death(each.coordination, each.phase.stage) for each in running})


def note_old_ids(outcomes: IdempotencyStore, cases: Counter[str]) -> None:
    """Count whether the last look-up found a transaction id that is no longer in memory."""
    found = [name for name, record in outcomes.known.items() if record]
    new = outcomes.memtable.find(found) | outcomes.writing.find(found)
    cases[OLD_ID] += len(new) < len(found)
