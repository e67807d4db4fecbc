"""A NATS server is taken out only while it is sick and the others are known to work without it."""

from math import inf
from typing import Final

import pytest

from ewallet.watchdog.decision import (
    Evidence,
    Health,
    PauseOutcome,
    Reason,
    Report,
    Verdict,
    others_form_quorum,
    pause_outcome,
    reason_to_be_out,
    should_pause,
)

DISK: Final = Reason.STALLED_DISK
ERRORS: Final = Reason.FAILING_DISK
LINK: Final = Reason.CUT_LINK


def observed(
    *,
    servers: str = "abc",
    stalled: str = "",
    failing: str = "",
    behind: str = "",
    out: str = "",
    dead: str = "",
    cut: str = "",
    unheard: str = "",
    blocked: str = "",
    just_blocked: str = "",
    unrouted: str = "",
) -> list[Evidence]:
    """Return what each watchdog knows. Servers are letters, and links are pairs of them.

    The server on a host that is `out` doesn't run. On `unheard` links only the watchdogs' port is
    blocked, and on `blocked` ones only the route port. `unrouted` links work, but lack a route.
    """
    closed = f"{cut} {blocked} {just_blocked}"

    def reachable(name: str, broken: str) -> set[str]:
        links = [set(link) for link in broken.split()]
        return {other for other in servers if {name, other} not in links} - {name, *dead}

    def health(name: str) -> Health:
        routes = set() if name in out else reachable(name, f"{closed} {unrouted}") - set(out)
        return Health(name not in stalled + failing + behind + out, frozenset(routes))

    def heard(name: str) -> dict[str, Health]:
        return {other: health(other) for other in reachable(name, f"{cut} {unheard}")}

    def evidence(name: str) -> Evidence:
        others = frozenset(servers) - {name}
        unreachable = others - (reachable(name, closed) - set(out))
        return Evidence(
            name=name,
            others=others,
            is_recovering=name in behind,
            fsync_s=2.0 if name in stalled else 1.9,
            is_disk_failing=name in failing,
            unreachable_s=dict.fromkeys(unreachable, 1.5 if blocked else 1.4),
            silence_s=1.4 if health(name).routes or name in out else 1.5,
            reports={other: Report(own, heard(other)) for other, own in heard(name).items()},
        )

    return [evidence(name) for name in servers if name not in dead]


CASES: Final[dict[str, tuple[dict[str, str], dict[str, Reason]]]] = {
    "all is well": ({}, {}),
    "one disk stalls": ({"stalled": "a"}, {"a": DISK}),
    "it keeps stalling": ({"stalled": "a", "out": "a"}, {"a": DISK}),
    "it works again": ({"out": "a"}, {}),
    "it works again, and a watchdog's port is blocked": ({"out": "c", "unheard": "ac"}, {}),
    "a server's own recovery stalls its disk": ({"stalled": "a", "behind": "a"}, {}),
    "two disks stall": ({"stalled": "ab"}, {}),
    "all disks stall": ({"stalled": "abc"}, {}),
    "a disk stalls while a host is dead": ({"stalled": "a", "dead": "b"}, {}),
    "a disk stalls while a server catches up": ({"stalled": "a", "behind": "b"}, {}),
    "a disk stalls while a server is out": ({"stalled": "a", "out": "b"}, {}),
    "a disk stalls while the others' link is cut": ({"stalled": "a", "cut": "bc"}, {}),
    "a disk stalls and no watchdog responds": ({"stalled": "a", "unheard": "ab ac"}, {}),
    "one of two disks stalls": ({"servers": "ab", "stalled": "a"}, {}),
    "one of five disks stalls": ({"servers": "abcde", "stalled": "c"}, {"c": DISK}),
    "one disk returns errors": ({"failing": "a"}, {"a": ERRORS}),
    "it keeps returning them": ({"failing": "a", "out": "a"}, {"a": ERRORS}),
    "it returns them during recovery": ({"failing": "a", "behind": "a"}, {"a": ERRORS}),
    "a second disk returns errors": ({"failing": "ab", "out": "a"}, {}),
    "a disk returns errors while a host is dead": ({"failing": "a", "dead": "b"}, {}),
    "a disk returns errors and no watchdog responds": ({"failing": "a", "unheard": "ab ac"}, {}),
    "a link is cut": ({"cut": "ab"}, {"b": LINK}),
    "it stays cut": ({"cut": "ab", "out": "b"}, {"b": LINK}),
    "it stays cut, and its other end dies": ({"cut": "ab", "out": "b", "dead": "a"}, {}),
    "it stays cut, and another disk stalls": ({"cut": "ab", "out": "b", "stalled": "a"}, {}),
    "a link is cut, and the disk at one end stalls": ({"cut": "ab", "stalled": "a"}, {"a": DISK}),
    "only the watchdogs' port is blocked": ({"unheard": "ab"}, {}),
    "only the route port is blocked": ({"blocked": "ab"}, {"b": LINK}),
    "it stays blocked": ({"blocked": "ab", "out": "b"}, {"b": LINK}),
    "it stays blocked, and the third host dies": ({"blocked": "ab", "out": "b", "dead": "c"}, {}),
    "a route has only just timed out": ({"just_blocked": "ab"}, {}),
    "both routes of a server are blocked": ({"blocked": "ab ac"}, {"a": LINK}),
    "they stay blocked": ({"blocked": "ab ac", "out": "a"}, {"a": LINK}),
    "all routes are blocked": ({"blocked": "ab ac bc"}, {}),
    "a restarted server has made only one route so far": ({"unrouted": "ab", "behind": "b"}, {}),
    "all links are cut": ({"cut": "ab ac bc"}, {}),
    "a host is dead": ({"dead": "a"}, {}),
    "the last server must serve stale reads": ({"dead": "ab"}, {}),
    "an isolated server can't tell that it isn't the last": ({"cut": "ac bc"}, {}),
}


@pytest.mark.parametrize("case", CASES)
def test_a_sick_server_is_out_only_while_the_others_form_a_healthy_quorum(case: str) -> None:
    faults, expected = CASES[case]
    reasons = {each.name: reason_to_be_out(each) for each in observed(**faults)}
    assert {name: reason for name, reason in reasons.items() if reason} == expected


PAUSES: Final[dict[str, tuple[dict[str, str], dict[str, str], str]]] = {
    "a host is isolated": ({}, {"cut": "ac bc"}, "c"),
    "all hosts are, which none can tell from its own isolation": ({}, {"cut": "ab ac bc"}, "abc"),
    "a link is cut": ({}, {"cut": "ab"}, ""),
    "a host dies": ({}, {"dead": "a"}, ""),
    "a second host dies": ({"dead": "a"}, {"dead": "ab"}, ""),
    "a host is isolated during a rolling restart": ({"behind": "a"}, {"cut": "ac bc"}, ""),
    "the first server starts": ({"dead": "ab"}, {"dead": "ab", "behind": "c"}, ""),
    "all watchdogs' ports are blocked": ({}, {"unheard": "ab ac bc"}, ""),
    "all routes are silent, but the watchdogs respond": ({}, {"unrouted": "ab ac bc"}, ""),
}
"""The faults a moment ago, the faults now, and the servers that are paused."""


@pytest.mark.parametrize("case", PAUSES)
def test_a_server_is_paused_only_when_it_loses_all_contact_with_a_healthy_quorum(case: str) -> None:
    before, now, expected = PAUSES[case]
    ages_s = {each.name: 3.0 if others_form_quorum(each) else inf for each in observed(**before)}
    paused = [each.name for each in observed(**now) if should_pause(each, ages_s[each.name])]
    assert "".join(paused) == expected


OUTCOMES: Final[dict[str, tuple[dict[str, str], float, PauseOutcome | None]]] = {
    "it is still isolated": ({"cut": "ab ac"}, 1.9, None),
    "the isolation was too short for an election": ({}, 1.9, PauseOutcome.RESUME),
    "that of all servers was too": ({"unrouted": "ab ac bc"}, 1.9, PauseOutcome.RESUME),
    "the isolation lasts": ({"cut": "ab ac"}, 2, PauseOutcome.RESTART),
    "it ends when an election timer may have expired": ({}, 2, PauseOutcome.RESTART),
    "it is the last server, which stale reads need": ({"dead": "bc"}, 2, PauseOutcome.RESTART),
}
"""The faults now, for how long the server `a` has been paused, and how its pause ends."""


@pytest.mark.parametrize("case", OUTCOMES)
def test_a_paused_server_is_restarted_unless_contact_returns_within_two_seconds(case: str) -> None:
    faults, paused_s, expected = OUTCOMES[case]
    assert pause_outcome(observed(**faults)[0], paused_s) is expected


@pytest.mark.parametrize(
    ("sick", "out"),
    [
        ("xx.xx.xx.", "........."),
        ("xxx.......", "..xxxxxxx."),
        ("xxx......x......", "..xxxxxxxxxxxxxx"),
    ],
)
def test_a_server_leaves_after_one_sick_second_and_returns_after_three_healthy_ones(
    sick: str, out: str
) -> None:
    """Each character is half a second."""
    verdict = Verdict()
    shown = ""
    for tick, mark in enumerate(sick):
        verdict = verdict.after(DISK if mark == "x" else None, tick / 2)
        shown += "x" if verdict.reason else "."
    assert shown == out
