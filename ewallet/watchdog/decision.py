"""Decides whether a NATS server should be out of its cluster. Pure.

A server is out only while it harms the cluster and all the others are known to work without it.
Missing evidence therefore never takes a server out, and it brings back one that is out.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Final

from msgspec import Struct

STALL_S: Final = 2.0
"""A disk has stalled once one fsync has taken this long."""
CONFIRM_S: Final = 1.0
"""How long a reason must last. Disks that paused together don't resume at the same instant."""
RETURN_S: Final = 3.0
"""How long there must be no reason before a server returns."""
_OTHERS_MIN: Final = 2


class Reason(Enum):
    """Why a server is out. The value completes a log line."""

    STALLED_DISK = "its disk has stalled"
    CUT_LINK = "its link to another server is cut"


class Health(Struct, frozen=True):
    """What a watchdog has just observed of its own server."""

    is_healthy: bool
    """Whether its disk syncs promptly, and it has caught up with its streams."""
    routes: frozenset[str]
    """The servers that it has an established route to."""


class Report(Struct, frozen=True):
    """A watchdog's response to another. It crosses releases, so new fields need defaults."""

    own: Health
    heard: dict[str, Health]
    """What other watchdogs have just reported, for a peer that can't reach them."""


class Evidence(Struct, frozen=True, kw_only=True):
    """All that one watchdog knows now."""

    name: str
    others: frozenset[str]
    out_for: Reason | None
    """Why the server was taken out; None while it runs."""
    is_recovering: bool
    """Whether it runs, but has not been healthy since it started."""
    fsync_s: float
    """How long the unfinished fsync has taken so far; 0 if there is none."""
    routes: frozenset[str]
    reports: Mapping[str, Report]
    """Only the fresh ones, by server."""


def reason_to_be_out(evidence: Evidence) -> Reason | None:
    """Return why the server should be out now, or None if it should run."""
    if not _others_form_quorum(evidence):
        return None
    # Recovery may itself stall the disk, and would never finish if it were interrupted for that.
    if evidence.fsync_s >= STALL_S and not evidence.is_recovering:
        return Reason.STALLED_DISK
    if not evidence.routes and evidence.out_for is not Reason.CUT_LINK:
        return None  # it is down, starting or busy, which says nothing about its links
    unreachable = evidence.others - evidence.routes - evidence.reports.keys()
    # Both ends see the cut. Only the one with the later name yields.
    if any(other < evidence.name for other in unreachable):
        return Reason.CUT_LINK
    return None


def _others_form_quorum(evidence: Evidence) -> bool:
    """Return whether all other servers are healthy and connected to each other."""
    if len(evidence.others) < _OTHERS_MIN:
        return False
    known: dict[str, Health] = {}
    for report in evidence.reports.values():
        known |= report.heard
    known |= {name: report.own for name, report in evidence.reports.items()}
    for name in evidence.others:
        health = known.get(name)
        if health is None or not health.is_healthy:
            return False
        if not health.routes >= evidence.others - {name}:
            return False
    return True


class Verdict(Struct, frozen=True):
    """Whether a server is out, with hysteresis."""

    reason: Reason | None = None
    """None while the server should run."""
    contradicted_at_s: float | None = None
    """Since when the evidence has said the opposite without interruption."""

    def after(self, reason: Reason | None, now_s: float) -> "Verdict":
        """Return the verdict after the next result of `reason_to_be_out`."""
        if (reason is None) == (self.reason is None):
            return Verdict(reason)
        if self.contradicted_at_s is None:
            return Verdict(self.reason, now_s)
        needed_s = RETURN_S if reason is None else CONFIRM_S
        if now_s - self.contradicted_at_s < needed_s:
            return self
        return Verdict(reason)
