"""Only frames that follow the tip count, even if the stream holds others."""

import operator
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from msgspec import structs

from contracts.chain import Chained, Tip, Unchained, UnsupportedFormatError, follow, genesis
from contracts.messages.commands import Caller
from contracts.messages.events import EpochOpened, Event, TransferDeduplicated
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source, frame_hash

ANN, BEN = Caller("ann", may_debit_any=False), Caller("ben", may_debit_any=True)
TIP = Tip(sequence=7, hash=b"h" * 32, epoch=3, at_ms=1_000)
EVENTS: list[Event] = [
    TransferDeduplicated("payer", "t1", 1),
    TransferDeduplicated("payer", "t2", 2),
]
FRAME = EventFrame(
    epoch=3,
    first_sequence=8,
    prev_hash=TIP.hash,
    command_sequence=5,
    sources=[Source("proxy", 1, 1_000, 1), Source("proxy", 2, 1_001, 1)],
    events=EVENTS,
)


def test_a_frame_names_the_caller_of_each_event() -> None:
    frame = structs.replace(FRAME, callers=(ANN, BEN), asked_by=(2, 1))
    assert isinstance(follow(TIP, EVENT_FRAME.encode(frame)), Chained)
    assert list(frame.callers_of_events()) == [BEN, ANN]
    assert list(FRAME.callers_of_events()) == [None, None]


def test_the_next_frame_moves_the_tip() -> None:
    data = EVENT_FRAME.encode(FRAME)
    link = follow(TIP, data)
    assert link == Chained(Tip(9, frame_hash(data), 3, 1_001), FRAME)


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"prev_hash": b"x" * 32}, "follows"),
        ({"first_sequence": 7}, "starts at sequence 7"),
        ({"first_sequence": 9}, "starts at sequence 9"),
        ({"epoch": 2}, "epoch"),
        ({"epoch": 4}, "epoch"),
        ({"events": EVENTS[:1]}, "sources"),
        ({"events": [], "sources": []}, "sources"),
        ({"callers": (ANN,)}, "callers"),
        ({"asked_by": (0, 0)}, "callers"),
        ({"callers": (ANN,), "asked_by": (1,)}, "callers"),
        ({"callers": (ANN,), "asked_by": (1, 2)}, "callers"),
        ({"callers": (ANN, BEN), "asked_by": (1, 0)}, "callers"),
        ({"sources": [Source("proxy", 1, 999, 2)]}, "backwards"),
        ({"sources": [Source("p", 1, 2_000, 1), Source("p", 2, 1_500, 1)]}, "backwards"),
        ({"events": [EpochOpened("w", b"k"), EVENTS[0]]}, "epoch"),
    ],
)
def test_a_frame_that_does_not_follow_does_not_count(change: dict[str, object], why: str) -> None:
    link = follow(TIP, EVENT_FRAME.encode(structs.replace(FRAME, **change)))
    assert isinstance(link, Unchained)
    assert why in link.why


def test_a_new_epoch_is_opened_by_its_own_event() -> None:
    opened = structs.replace(FRAME, epoch=4, events=[EpochOpened("w", b"k"), EVENTS[0]])
    assert isinstance(follow(TIP, EVENT_FRAME.encode(opened)), Chained)


@pytest.mark.parametrize(
    "data", [b"", b"\x01", b"\x02", b"garbage", EVENT_FRAME.encode(FRAME)[:-1]]
)
def test_garbage_does_not_count(data: bytes) -> None:
    assert isinstance(follow(TIP, data), Unchained)


def test_journals_of_two_partitions_can_not_be_swapped() -> None:
    assert genesis(0).hash != genesis(1).hash


UNKNOWN: dict[str, Callable[[list[Any]], None]] = {
    "an event that does not exist": lambda body: operator.setitem(body[5][0], 0, 99),
    "an event with one field more": lambda body: body[5][1].append(0),
    "a source with one field more": lambda body: body[4][0].append(0),
    "a frame with one field more": lambda body: body.append(0),
}


@pytest.mark.parametrize("change", UNKNOWN.values(), ids=UNKNOWN)
def test_a_frame_that_follows_but_holds_unknown_things_is_never_dropped(
    change: Callable[[list[Any]], None],
) -> None:
    """Events of other versions count. Skipping or misreading one would lose money."""
    body = msgspec.msgpack.decode(EVENT_FRAME.encode(FRAME)[1:])
    change(body)
    data = b"\x01" + msgspec.msgpack.encode(body)
    with pytest.raises(UnsupportedFormatError, match="after sequence 7"):
        follow(TIP, data)
    body[2] = b"x" * 32
    assert isinstance(follow(TIP, b"\x01" + msgspec.msgpack.encode(body)), Unchained)
