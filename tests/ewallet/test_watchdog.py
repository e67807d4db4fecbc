"""A NATS server is taken out only while it is sick and the others are known to work without it."""

from typing import Final

import pytest

from ewallet.watchdog.decision import Evidence, Health, Reason, Report, Verdict, reason_to_be_out

DISK: Final = Reason.STALLED_DISK
LINK: Final = Reason.CUT_LINK


def reasons(
    *,
    servers: str = "abc",
    stalled: str = "",
    behind: str = "",
    out: str = "",
    dead: str = "",
    cut: str = "",
    unheard: str = "",
) -> dict[str, Reason]:
    """Return what all watchdogs decide. Servers are letters, and links are pairs of them.

    The server on a host that is `out` doesn't run. On `unheard` links, only watchdogs are blocked.
    """

    def reachable(name: str, blocked: str) -> set[str]:
        links = [set(link) for link in blocked.split()]
        return {other for other in servers if {name, other} not in links} - {name, *dead}

    def health(name: str) -> Health:
        routes = set() if name in out else reachable(name, cut) - set(out)
        return Health(name not in stalled + behind + out, frozenset(routes))

    def heard(name: str) -> dict[str, Health]:
        return {other: health(other) for other in reachable(name, f"{cut} {unheard}")}

    found = {}
    for name in set(servers) - set(dead):
        evidence = Evidence(
            name=name,
            others=frozenset(servers) - {name},
            out_for=(LINK if cut else DISK) if name in out else None,
            is_recovering=name in behind,
            fsync_s=2.0 if name in stalled else 1.9,
            routes=health(name).routes,
            reports={other: Report(own, heard(other)) for other, own in heard(name).items()},
        )
        if reason := reason_to_be_out(evidence):
            found[name] = reason
    return found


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
    "a link is cut": ({"cut": "ab"}, {"b": LINK}),
    "it stays cut": ({"cut": "ab", "out": "b"}, {"b": LINK}),
    "it stays cut, and its other end dies": ({"cut": "ab", "out": "b", "dead": "a"}, {}),
    "it stays cut, and another disk stalls": ({"cut": "ab", "out": "b", "stalled": "a"}, {}),
    "a link is cut, and the disk at one end stalls": ({"cut": "ab", "stalled": "a"}, {"a": DISK}),
    "only the watchdogs' port is blocked": ({"unheard": "ab"}, {}),
    "a host is dead": ({"dead": "a"}, {}),
    "the last server must serve stale reads": ({"dead": "ab"}, {}),
    "an isolated server can't tell that it isn't the last": ({"cut": "ac bc"}, {}),
}


@pytest.mark.parametrize("case", CASES)
def test_a_sick_server_is_out_only_while_the_others_form_a_healthy_quorum(case: str) -> None:
    faults, expected = CASES[case]
    assert reasons(**faults) == expected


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
