"""A failure detector for the log: which writers and readers went missing, and which returned.

It is a pure function of successive status reports, and nothing but the log depends on it.
"""

from collections.abc import Iterable, Mapping
from logging import INFO, WARNING
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from contracts.partitions import COORDINATOR, format_ranges
from proxy.responses.overview import GatewayStatus

MISSES_MIN: Final = 3
"""Consecutive polls that a process must miss. A busy one may be late for one or two."""

_FORGET_S: Final = 24 * 3_600
"""How long the return of a missing process is awaited."""


class LogLine(Struct, frozen=True):
    """A line to log, with its level as in `logging`."""

    level: int
    message: str
    fields: dict[str, Any]


class Process(Struct, frozen=True):
    """What is known of a writer or reader. Times are monotonic seconds."""

    role: str
    serves: tuple[int, ...]
    leads: tuple[int, ...]
    seen_s: float
    """When the process last responded."""
    joined_s: float | None
    """When the process first responded; None once it has replaced another process."""
    misses: int = 0
    """The consecutive polls that the process has missed."""


Roster = Mapping[str, Process]
"""The known processes by id, including missing ones."""


class _Successor(NamedTuple):
    """A process that has taken the place of a missing one."""

    name: str
    joined_s: float


def enrol(roster: Roster, status: GatewayStatus, now_s: float) -> Roster:
    """Add the newcomers in any status. Only regular polls may count as misses, in `observe`."""
    return {**_present(roster, status, now_s), **roster}  # known processes keep their entries


def observe(roster: Roster, status: GatewayStatus, now_s: float) -> tuple[Roster, list[LogLine]]:
    """Return the roster after one more poll, and the lines to log.

    A restarted process has a new id, so a newcomer with the same role and partitions counts as the
    replacement of a missing one. A quick restart is therefore no warning.
    """
    if not (status.is_connected and status.proxies):
        # This proxy did not even hear itself, so the silence says nothing about the others.
        return {name: _excused(process) for name, process in roster.items()}, []

    # Report the missing processes that have responded again.
    present = _present(roster, status, now_s)
    lines = [
        _returned(name, roster[name], name, now_s)
        for name in present
        if name in roster and roster[name].misses >= MISSES_MIN
    ]

    # Count a miss for each silent process. The most recently seen come first, so that a newcomer
    # replaces the latest loss, and not a process that was removed long ago.
    silent = [name for name in roster if name not in present]
    silent.sort(key=lambda name: roster[name].seen_s, reverse=True)
    absent = {}
    for name in silent:
        process = replace(roster[name], misses=roster[name].misses + 1)
        is_missing = process.misses >= MISSES_MIN
        successor = _successor(process, present) if is_missing else None
        if successor is not None:
            lines.append(_returned(name, process, successor.name, successor.joined_s))
            present[successor.name] = replace(present[successor.name], joined_s=None)
            continue
        if process.misses == MISSES_MIN:
            lines.append(_missing(name, process, status, now_s))
        is_forgotten = process.misses > MISSES_MIN and now_s - process.seen_s >= _FORGET_S
        if not is_forgotten:
            absent[name] = process
    return present | absent, lines


def _excused(process: Process) -> Process:
    """Reset the misses of a process, unless it has already been reported as missing."""
    if process.misses >= MISSES_MIN:
        return process
    return replace(process, misses=0)


def _present(roster: Roster, status: GatewayStatus, now_s: float) -> dict[str, Process]:
    """Return the writers and readers that have responded, by id."""

    def seen(name: str, role: str, serves: Iterable[int], leads: Iterable[int]) -> Process:
        joined_s = roster[name].joined_s if name in roster else now_s
        return Process(role, tuple(serves), tuple(leads), seen_s=now_s, joined_s=joined_s)

    present = {}
    for writer in status.writers:
        leads = [led.partition for led in writer.partitions]
        if writer.coordinators:
            leads.append(COORDINATOR)
        present[writer.id] = seen(writer.id, "writer", writer.serves, leads)
    for reader in status.readers:
        present[reader.id] = seen(reader.id, "reader", reader.serves, leads=())
    return present


def _successor(gone: Process, present: Roster) -> _Successor | None:
    """Return a process with the same duties as `gone` that joined after `gone` was last seen."""
    for name, process in present.items():
        is_alike = process.role == gone.role and process.serves == gone.serves
        if is_alike and process.joined_s is not None and process.joined_s > gone.seen_s:
            return _Successor(name, process.joined_s)
    return None


def _missing(name: str, process: Process, status: GatewayStatus, now_s: float) -> LogLine:
    duration_s = round(now_s - process.seen_s)
    if process.role == "reader":
        served = {state.partition for reader in status.readers for state in reader.partitions}
        duty = f"It served {_partitions(process.serves)}"
    else:
        served = {led.partition for writer in status.writers for led in writer.partitions}
        duty = f"It was a standby for {_partitions(process.serves)}"
        if process.leads:
            duty = f"It led {_partitions(process.leads)}"
    unserved = tuple(partition for partition in process.serves if partition not in served)
    if unserved:
        effect = f"there is now no {process.role} for {_partitions(unserved)}"
    else:
        effect = f"every partition of its group still has a {process.role}"
    return LogLine(
        WARNING,
        f"{name} is missing: no response for {duration_s} s. {duty}, and {effect}. Unless it was"
        " stopped on purpose, check its log and restart it.",
        {"event": "missing", "role": process.role, "component": name, "duration_s": duration_s},
    )


def _returned(name: str, process: Process, successor: str, returned_s: float) -> LogLine:
    duration_s = round(returned_s - process.seen_s)
    how = "is back" if successor == name else f"was replaced by {successor}"
    return LogLine(
        INFO,
        f"{name} {how} after {duration_s} s.",
        {"event": "returned", "role": process.role, "component": name, "duration_s": duration_s},
    )


def _partitions(numbers: tuple[int, ...]) -> str:
    """Return, for example, `partitions 0-3 and the coordinator`."""
    with_accounts = [number for number in numbers if number != COORDINATOR]
    names = []
    if with_accounts:
        noun = "partitions" if len(with_accounts) > 1 else "partition"
        names.append(f"{noun} {format_ranges(with_accounts)}")
    if COORDINATOR in numbers:
        names.append("the coordinator")
    return " and ".join(names)
