"""A failure detector for the log: which writers and readers went missing, and which returned.

It is a pure function of successive status reports, and nothing but the log depends on it.
"""

from collections.abc import Iterator, Mapping
from logging import INFO, WARNING
from typing import Any, Final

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
    """When it last responded."""
    joined_s: float | None
    """When it first responded; None once it has replaced another process."""
    misses: int = 0


Roster = Mapping[str, Process]
"""The known processes by id, including missing ones."""


def enrol(roster: Roster, status: GatewayStatus, now_s: float) -> Roster:
    """Add the newcomers in any status. Only regular polls may count as misses, in `observe`."""
    return {**dict(_present(roster, status, now_s)), **roster}


def observe(roster: Roster, status: GatewayStatus, now_s: float) -> tuple[Roster, list[LogLine]]:
    """Return the roster after one more poll, and the lines to log.

    A restarted process has a new id, so a newcomer with the same role and partitions counts as the
    replacement of a missing one. A quick restart is therefore no warning.
    """
    if not (status.is_connected and status.proxies):
        # This proxy did not even hear itself, so the silence says nothing about the others.
        return {name: _excused(each) for name, each in roster.items()}, []
    present = dict(_present(roster, status, now_s))
    lines = [
        _returned(name, roster[name], name, now_s)
        for name in present
        if name in roster and roster[name].misses >= MISSES_MIN
    ]
    absent = {}
    # A replacement goes to the latest loss, and not to a process that was removed long ago.
    gone = [name for name in roster if name not in present]
    for name in sorted(gone, key=lambda name: -roster[name].seen_s):
        process = replace(roster[name], misses=roster[name].misses + 1)
        if process.misses >= MISSES_MIN and (successor := _successor(process, present)):
            successor_id, joined_s = successor
            lines.append(_returned(name, process, successor_id, joined_s))
            present[successor_id] = replace(present[successor_id], joined_s=None)
        elif process.misses <= MISSES_MIN or now_s - process.seen_s < _FORGET_S:
            absent[name] = process
            if process.misses == MISSES_MIN:
                lines.append(_missing(name, process, status, now_s))
    return present | absent, lines


def _excused(process: Process) -> Process:
    return process if process.misses >= MISSES_MIN else replace(process, misses=0)


def _present(roster: Roster, status: GatewayStatus, now_s: float) -> Iterator[tuple[str, Process]]:
    def joined_s(name: str) -> float | None:
        return roster[name].joined_s if name in roster else now_s

    for writer in status.writers:
        leads = [each.partition for each in writer.partitions]
        leads += [COORDINATOR] if writer.coordinators else []
        serves = tuple(writer.serves)
        yield writer.id, Process("writer", serves, tuple(leads), now_s, joined_s(writer.id))
    for reader in status.readers:
        yield reader.id, Process("reader", tuple(reader.serves), (), now_s, joined_s(reader.id))


def _successor(gone: Process, present: Roster) -> tuple[str, float] | None:
    """Return the id of a process that has taken the place of another, and when it joined."""
    for name, each in present.items():
        is_alike = (each.role, each.serves) == (gone.role, gone.serves)
        if is_alike and each.joined_s is not None and each.joined_s > gone.seen_s:
            return name, each.joined_s
    return None


def _missing(name: str, process: Process, status: GatewayStatus, now_s: float) -> LogLine:
    duration_s = round(now_s - process.seen_s)
    if process.role == "reader":
        served = {each.partition for reader in status.readers for each in reader.partitions}
        duty = f"It served {_partitions(process.serves)}"
    else:
        served = {each.partition for writer in status.writers for each in writer.partitions}
        duty = f"It was a standby for {_partitions(process.serves)}"
        if process.leads:
            duty = f"It led {_partitions(process.leads)}"
    effect = f"every partition of its group still has a {process.role}"
    if unserved := tuple(each for each in process.serves if each not in served):
        effect = f"there is now no {process.role} for {_partitions(unserved)}"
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
    accounts = [each for each in numbers if each != COORDINATOR]
    names = [f"partition{'s' * (len(accounts) > 1)} {format_ranges(accounts)}"] if accounts else []
    return " and ".join(names + ["the coordinator"] * (COORDINATOR in numbers))
