"""Fencing: only frames that extend the tip are valid, even if the stream holds others."""

import operator
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from msgspec import structs

from contracts.chain import Chained, Tip, Unchained, UnsupportedFormatError, genesis, verify_frame
from contracts.messages.commands import Caller
from contracts.messages.events import JOURNAL_FORMAT, EpochOpened, Event, TransferDeduplicated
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
    frame = structs.replace(FRAME, callers=(ANN, BEN), caller_indexes=(2, 1))
    assert isinstance(verify_frame(TIP, EVENT_FRAME.encode(frame)), Chained)
    assert list(frame.callers_of_events()) == [BEN, ANN]
    assert list(FRAME.callers_of_events()) == [None, None]


def test_the_next_frame_moves_the_tip() -> None:
    data = EVENT_FRAME.encode(FRAME)
    link = verify_frame(TIP, data)
    assert link == Chained(Tip(9, frame_hash(data), 3, 1_001), FRAME)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"prev_hash": b"x" * 32}, "follows"),
        ({"first_sequence": 7}, "starts at sequence 7"),
        ({"first_sequence": 9}, "starts at sequence 9"),
        ({"epoch": 2}, "epoch"),
        ({"epoch": 4}, "epoch"),
        ({"events": EVENTS[:1]}, "sources"),
        ({"events": [], "sources": []}, "sources"),
        ({"callers": (ANN,)}, "callers"),
        ({"caller_indexes": (0, 0)}, "callers"),
        ({"callers": (ANN,), "caller_indexes": (1,)}, "callers"),
        ({"callers": (ANN,), "caller_indexes": (1, 2)}, "callers"),
        ({"callers": (ANN, BEN), "caller_indexes": (1, 0)}, "callers"),
        ({"sources": [Source("proxy", 1, 999, 2)]}, "backwards"),
        ({"sources": [Source("p", 1, 2_000, 1), Source("p", 2, 1_500, 1)]}, "backwards"),
        ({"events": [EpochOpened("w", b"k", JOURNAL_FORMAT), EVENTS[0]]}, "epoch"),
    ],
)
def test_a_frame_that_does_not_extend_the_tip_is_fenced(
    change: dict[str, object], reason: str
) -> None:
    link = verify_frame(TIP, EVENT_FRAME.encode(structs.replace(FRAME, **change)))
    assert isinstance(link, Unchained)
    assert reason in link.reason


def test_a_new_epoch_is_opened_by_its_own_event() -> None:
    opened = structs.replace(
        FRAME, epoch=4, events=[EpochOpened("w", b"k", JOURNAL_FORMAT), EVENTS[0]]
    )
    assert isinstance(verify_frame(TIP, EVENT_FRAME.encode(opened)), Chained)


@pytest.mark.parametrize(
    "data", [b"", b"\x01", b"\x02", b"garbage", EVENT_FRAME.encode(FRAME)[:-1]]
)
def test_garbage_is_not_part_of_the_chain(data: bytes) -> None:
    assert isinstance(verify_frame(TIP, data), Unchained)


def test_journals_of_two_partitions_cannot_be_swapped() -> None:
    assert genesis(0).hash != genesis(1).hash


UNKNOWN: dict[str, Callable[[list[Any]], None]] = {
    "an event that does not exist": lambda body: operator.setitem(body[5][0], 0, 99),
    "an event with one field more": lambda body: body[5][1].append(0),
    "a source with one field more": lambda body: body[4][0].append(0),
    "a frame with one field more": lambda body: body.append(0),
}


@pytest.mark.parametrize("change", UNKNOWN.values(), ids=UNKNOWN)
def test_a_chained_frame_with_unknown_content_is_never_skipped(
    change: Callable[[list[Any]], None],
) -> None:
    """Events from other versions are valid. Skipping or misreading one would lose money."""
    body = msgspec.msgpack.decode(EVENT_FRAME.encode(FRAME)[1:])
    change(body)
    data = b"\x01" + msgspec.msgpack.encode(body)
    with pytest.raises(UnsupportedFormatError, match="after sequence 7"):
        verify_frame(TIP, data)
    body[2] = b"x" * 32
    assert isinstance(verify_frame(TIP, b"\x01" + msgspec.msgpack.encode(body)), Unchained)
