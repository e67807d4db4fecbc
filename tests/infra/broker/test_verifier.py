"""A damaged journal stops its reader, and nothing that writers legitimately store does."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.chain import Chained, Tip, genesis, tip_after, verify_frame
from contracts.messages.frames import frame_hash
from contracts.partitions import COORDINATOR
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import StoredMessage
from infra.broker.verifier import ORPHANS_MAX, BrokenChainError, ChainVerifier
from tests.infra.broker.forged_frames import frames_after
from tests.journals.recorded import FOLDER, read

IN_FLIGHT_MAX = 8
"""Frames that early writers had in flight."""


def verified(
    journal: Sequence[bytes], mark: HighWaterMark | None = None, partition: int = 0
) -> tuple[list[bytes], str]:
    """Return the frames that a reader gets, and the error that stops it, if any."""
    chain, frames = (
        ChainVerifier(partition, genesis(partition), end=len(journal), mark=mark),
        list[bytes](),
    )
    try:
        for number, data in enumerate(journal, 1):
            links = chain.verify(StoredMessage(number, 0, "", data))
            frames += [link.message.data for link in links]
    except BrokenChainError as error:
        return frames, str(error)
    return frames, ""


def mark_at_end(journal: Sequence[bytes]) -> HighWaterMark:
    return HighWaterMark(tip_after(journal[-1]).sequence, frame_hash(journal[-1]), len(journal))


SOUND = OLD, A, NEW, B, C, D = frames_after(genesis(0), "Old", "a", "New", "b", "c", "d")
FENCED = frames_after(tip_after(A), "late-1", "late-2", "late-3", "late-4")
(CHANGED_B,) = frames_after(tip_after(NEW), "x")
(CHANGED_C,) = frames_after(tip_after(B), "x")
(CHANGED_D,) = frames_after(tip_after(C), "x")
(C_AS_EPOCH,) = frames_after(tip_after(B), "Forged")
(NEXT_EPOCH,) = frames_after(tip_after(D), "Next")


@pytest.mark.parametrize(
    "skipped",
    [FENCED, [A, NEW], [b"", b"garbage"], frames_after(tip_after(A), "Rival")],
    ids=["fenced", "duplicates", "garbage", "a rival for the same epoch"],
)
@pytest.mark.parametrize("at", range(3, 7))
def test_harmless_messages_are_skipped_anywhere(skipped: list[bytes], at: int) -> None:
    assert verified([*SOUND[:at], *skipped, *SOUND[at:]]) == (SOUND, "")


def test_frames_in_flight_behind_a_lost_one_are_harmless_once_the_chain_continues() -> None:
    """A late frame took the place of B, so the sequences that C and D expected matched."""
    (reopened,) = frames_after(tip_after(NEW), "Reopened")
    assert verified([OLD, A, NEW, FENCED[1], C, D, reopened]) == ([OLD, A, NEW, reopened], "")


@pytest.mark.parametrize(
    ("rest", "sequence", "trusted"),
    [
        pytest.param([CHANGED_B, C, D], 4, 3, id="a changed frame"),
        pytest.param([B, CHANGED_C, D], 5, 4, id="the last but one is changed"),
        pytest.param([B, CHANGED_C, *FENCED, D], 5, 4, id="fenced frames follow the changed one"),
        pytest.param([B, CHANGED_C, D, FENCED[0]], 5, 4, id="a fenced frame is the last message"),
        pytest.param([B, C, CHANGED_D, NEXT_EPOCH], 6, 5, id="the last of an epoch is changed"),
        pytest.param([C, D], 3, 2, id="a missing frame"),
        pytest.param([b"garbage", C, D], 3, 2, id="an overwritten frame"),
        pytest.param([C, B, D], 4, 3, id="swapped frames"),
    ],
)
def test_a_broken_chain_is_named_and_the_frame_in_doubt_is_never_released(
    rest: list[bytes], sequence: int, trusted: int
) -> None:
    frames, error = verified([OLD, A, NEW, *rest])
    assert error.startswith(
        f"Partition 0: the hash chain of the journal EVT_0 is broken at sequence {sequence}:"
    )
    assert frames == SOUND[:trusted]


@pytest.mark.parametrize(
    "rest",
    [
        pytest.param([C, CHANGED_D], id="the last frame is changed"),
        pytest.param([C, CHANGED_D, FENCED[0]], id="and a fenced frame follows it"),
        pytest.param([C, b"garbage"], id="the last frame is overwritten"),
        pytest.param([C, C], id="the last frame is replaced by a duplicate"),
        pytest.param([C_AS_EPOCH, D], id="a forged epoch makes the rest look fenced"),
    ],
)
def test_damage_that_no_later_frame_shows_is_found_by_the_high_water_mark(
    rest: list[bytes],
) -> None:
    frames, error = verified([OLD, A, NEW, B, *rest], mark_at_end(SOUND))
    assert "does not lead to the high-water mark, which is sequence 6" in error
    assert frames == SOUND[: len(frames)]


def test_an_epoch_that_was_opened_at_a_break_does_not_hide_a_long_lost_history() -> None:
    _, *lost = frames_after(tip_after(NEW), *(f"a{n}" for n in range(ORPHANS_MAX + 2)))
    _, error = verified([OLD, A, NEW, *lost, *frames_after(tip_after(NEW), "Reopened")])
    assert "broken at sequence 3" in error


def test_a_live_frame_is_released_at_once() -> None:
    chain = ChainVerifier(0, genesis(0), end=0)
    for number, data in enumerate(SOUND, 1):
        (link,) = chain.verify(StoredMessage(number, 0, "", data))
        assert link.message.data == data


@pytest.mark.parametrize("name", sorted(path.name for path in FOLDER.glob("format-*.jsonl")))
def test_recorded_journals_of_every_format_are_sound(name: str) -> None:
    recording = read(FOLDER / name)
    for partition in (0, 1, COORDINATOR):
        journal = recording.journal(partition)
        assert verified(journal, mark_at_end(journal), partition) == (journal, "")


def chained(journal: Sequence[bytes]) -> tuple[Tip, list[bytes]]:
    tip, frames = genesis(0), []
    for data in journal:
        if isinstance(link := verify_frame(tip, data), Chained):
            tip = link.tip
            frames.append(data)
    return tip, frames


@given(
    st.lists(st.tuples(st.sampled_from("LSSSSSSD"), st.integers(0, 99)), max_size=80),
    st.integers(1, IN_FLIGHT_MAX),
)
def test_racing_leaders_never_cause_a_false_alarm(
    actions: list[tuple[str, int]], in_flight: int
) -> None:
    """Leaders start (L) and their frames reach the stream (S), between duplicates (D).

    As in NATS, a frame is stored if the stream has the length that its leader expects.
    """
    journal, leaders = list[bytes](), list[list[tuple[int, bytes]]]()
    for number, (action, choice) in enumerate(actions):
        if action == "L":
            names = [f"Leader{number}", *(f"a{each}" for each in range(2 * IN_FLIGHT_MAX))]
            leaders.append([*enumerate(frames_after(chained(journal)[0], *names), len(journal))])
        elif action == "D" and journal:
            journal.append(journal[choice % len(journal)])
        elif leaders and (unsent := leaders[-1 - choice % min(len(leaders), 2)]):
            expected, data = unsent.pop(0)
            if expected == len(journal):
                journal.append(data)
            if expected + 1 != len(journal) or data not in chained(journal)[1]:
                del unsent[in_flight - 1 :]  # it sends no more than it has in flight
        if in_flight == 1:  # today's writers: readers may reach the end at any time
            assert verified(journal) == (chained(journal)[1], "")
    journal += frames_after(chained(journal)[0], "Last")
    assert verified(journal, mark_at_end(journal)) == (chained(journal)[1], "")
