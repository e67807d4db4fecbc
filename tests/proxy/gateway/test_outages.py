"""What a proxy logs when writers and readers go and return."""

import pytest

from contracts.histogram import Histogram
from contracts.messages.status import ProxyStatus, ReaderStatus, WriterPartition, WriterStatus
from proxy.gateway.outages import Roster, observe
from proxy.responses.overview import GatewayStatus

LED = [WriterPartition(0, 1, 0, 0, 0, 0, "")]


def status_of(poll: str) -> GatewayStatus:
    """Parse the ids of those who responded: L leads, S stands by, R reads, O is of another group.

    `-` is a poll without a connection, and `?` one in which the proxy did not hear itself.
    """
    names = poll.split()
    return GatewayStatus(
        writers=[
            WriterStatus(name, LED * (name[0] == "L"), [], serves=[int(name[0] == "O")])
            for name in names
            if name[0] in "LSO"
        ],
        readers=[ReaderStatus(name, [], serves=[0]) for name in names if name[0] == "R"],
        is_connected=poll != "-",
        proxies=[] if poll == "?" else [ProxyStatus("proxy", 0, 0, Histogram())],
    )


def logged(polls: str, every_s: int = 2) -> list[str]:
    roster: Roster = {}
    messages = []
    for index, poll in enumerate(polls.split(",")):
        roster, lines = observe(roster, status_of(poll), index * every_s)
        messages += [line.message for line in lines]
    return messages


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        pytest.param("L,L S,L S R", [], id="processes that start"),
        pytest.param("L,,L,,,L,,,L", [], id="late responses"),
        pytest.param("L,,,-,-,-,,,L", [], id="no connection"),
        pytest.param("L,?,?,?,?,L", [], id="an overloaded proxy"),
        pytest.param("L,,,,,,,,L,L", ["L is missing", "L is back after 16 s"], id="frozen"),
        pytest.param("R,,,,-,,,,R", ["R is missing", "R is back after 16 s"], id="reported once"),
        pytest.param("R1,,R2,R2,R2", ["R1 was replaced by R2 after 4 s"], id="a quick restart"),
        pytest.param(
            "L1,,,,,S2,L2", ["L1 is missing", "L1 was replaced by S2 after 10 s"], id="a slow one"
        ),
        pytest.param("L S,L,L,L,L O R", ["S is missing"], id="no replacement of another kind"),
        pytest.param(
            "L1 S2,L3,L3,L3,L3",
            ["L1 was replaced by L3 after 2 s", "S2 is missing"],
            id="one replaces only one",
        ),
    ],
)
def test_an_outage_is_logged_once_when_it_begins_and_once_when_it_ends(
    polls: str, expected: list[str]
) -> None:
    assert [each.partition(":")[0].rstrip(".") for each in logged(polls)] == expected


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        ("L,,,", "6 s. It led partition 0, and there is now no writer for partition 0."),
        ("L S,L,L,L", "standby for partition 0, and every partition of its group still has a"),
        ("R,,,", "It served partition 0, and there is now no reader for partition 0."),
    ],
)
def test_the_line_says_what_is_left_unserved(polls: str, expected: str) -> None:
    (line,) = logged(polls)
    assert expected in line


def test_a_process_that_never_returns_is_forgotten() -> None:
    assert len(logged("L1,,,,,L2", every_s=24 * 3_600)) == 1
