"""Journals of every released format replay to the same events, balances and results.

A stored number keeps its meaning. A change that fails these tests needs an event, a field or a
number of its own; then `tests/journals/record.py` adds a recording of the new format.
"""

from base64 import b64decode
from collections.abc import Callable, Iterator
from enum import Enum
from pathlib import Path
from typing import Any, get_args

import pytest
from msgspec import Struct
from msgspec.structs import replace

from contracts.chain import UnsupportedFormatError, genesis, verify_frame
from contracts.coordination import Coordination, Sides, Step
from contracts.messages.commands import Terms, Transfer
from contracts.messages.events import (
    JOURNAL_FORMAT,
    Event,
    TransferCompleted,
    TransferDeduplicated,
    TransferRejected,
    TransferSent,
    TransferStarted,
)
from contracts.messages.frames import (
    DECIDED_BATCH,
    EVENT_FRAME,
    RECEIVED_BATCH,
    JournalFrame,
    decode_events,
    encode_narrow,
)
from contracts.partitions import all_partitions
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from tests.journals.record import results_of
from tests.journals.recorded import FOLDER, Recording, describe, format_of, read
from tests.reader.desk import Desk
from tests.support.chained_frames import decode_event_frame
from tests.writer.world import Cores

RECORDINGS = {path.stem: read(path) for path in sorted(FOLDER.glob("*.jsonl"), key=format_of)}
_NEVER_STORED = (Rejection.CANCELLED, Coordination.NONE, Coordination.CHOREOGRAPHY)
"""A choreography has events of its own, which name no protocol."""
_RENAMED = {"reference": "memo", "references": "memos", "per": "calendar"}
"""Today's names of fields that recordings describe by an earlier one. Journals store no names."""
_ENCODERS: dict[int, Callable[[Any], bytes]] = {
    1: EVENT_FRAME.encode,
    2: DECIDED_BATCH.encode,
    3: RECEIVED_BATCH.encode,
    17: EVENT_FRAME.of_format(JOURNAL_FORMAT).encode,
    18: DECIDED_BATCH.of_format(JOURNAL_FORMAT).encode,
    19: RECEIVED_BATCH.of_format(JOURNAL_FORMAT).encode,
    21: encode_narrow,
}
"""By a frame's first byte."""
_FirstEvent = TransferCompleted | TransferRejected | TransferSent | TransferStarted
of_every_format = pytest.mark.parametrize("recording", RECORDINGS.values(), ids=RECORDINGS)


@of_every_format
def test_every_recorded_frame_still_decodes_to_the_same_content(recording: Recording) -> None:
    for message in recording.stored:
        frame = decode_events(message.data)
        assert _without_new_fields(describe(frame), message.says) == message.says


@of_every_format
def test_writers_replay_the_same_balances_and_finish_what_was_open(recording: Recording) -> None:
    world = _replayed(recording)
    for account in recording.accounts:
        assert world.slots.partition_of(account.account_id) == account.partition
        columns = (account.posted_minor, account.held_minor, account.incoming_minor)
        assert world.columns(account.account_id) == columns
    world.settle()
    world.check_settled()


@of_every_format
def test_readers_report_the_same_balances_and_results(recording: Recording, tmp_path: Path) -> None:
    for partition in range(recording.slots.partition_count):
        desk = Desk(tmp_path / str(partition), partition)
        results, expected = (
            results_of(desk, recording.journal(partition)),
            recording.responses(partition),
        )
        assert _without_new_fields(describe(results), expected) == expected
        for recorded in recording.accounts:
            if recorded.partition == partition:
                account = desk.projection.directory.account(recorded.account_id)
                assert account is not None
                now = account.posted_minor, account.held_minor
                assert now == (recorded.posted_minor, recorded.held_minor)


@of_every_format
def test_a_retry_of_a_recorded_transfer_gets_its_original_outcome(recording: Recording) -> None:
    world = _replayed(recording)
    world.settle()
    partitions = range(world.partition_count)
    decided = [world.decided(partition) for partition in partitions]
    for event in [event for partition in partitions for event in world.events(partition)]:
        if (
            isinstance(event, _FirstEvent)
            and getattr(event, "reason", None) not in KEY_NOT_CONSUMED
        ):
            home = world.slots.partition_of(event.from_account_id)
            sequence, _ = decided[home][event.from_account_id, event.transaction_id]
            assert _retry(world, event) == sequence


def test_the_newest_recordings_match_the_current_format() -> None:
    """If this fails, record the new format. Otherwise no test would notice a later change of it."""
    newest = {name.partition("-")[0]: recording for name, recording in RECORDINGS.items()}
    frames = []
    for message in newest["format"].stored + newest["split"].stored:
        frames.append(decode_events(message.data))
        assert _ENCODERS[message.data[0]](frames[-1]) == message.data
        frames.append(decode_event_frame(message.data))
    assert {message.data[0] for message in newest["format"].stored} == set(_ENCODERS)
    kinds = get_args(Event) + get_args(Terms) + get_args(JournalFrame)
    wanted = {kind.__name__ for kind in kinds} | {
        *map(repr, (*Coordination, *Sides, *Step, *Rejection))
    }
    assert wanted - set(_names_in(frames)) == {*map(repr, _NEVER_STORED)}


def test_a_journal_from_before_the_first_release_is_rejected_with_advice() -> None:
    first_frame_of_format_7 = b64decode(
        "AZgBAcQgzIXpsOO8AczKK0BKl2IKvx0r6X2b8thRgosp7yzdP0AAkZSgAM0D6AGRkwCmd3JpdGVyxCBra2tr"
        "a2tra2tra2tra2tra2tra2tra2tra2tra2tra5CQ"
    )
    with pytest.raises(UnsupportedFormatError, match=r"before release 1\.0.* Run release 1\.2"):
        verify_frame(genesis(0), first_frame_of_format_7)


def _replayed(recording: Recording) -> Cores:
    """Recover the current writers from a recording."""
    count = recording.slots.partition_count
    world = Cores(count, now_ms=1_000_000, _numbers=1_000_000)  # a proxy uses each number once
    world.slots = recording.slots
    for partition in all_partitions(count):
        world.journals[partition] = recording.journal(partition)
        world.restart(partition)
    return world


def _retry(world: Cores, of: _FirstEvent) -> int:
    """Retry a transfer, and return the sequence of its original outcome."""
    payer, payee = of.from_account_id, of.to_account_id
    again = Transfer(payer, payee, of.amount_minor, of.currency, of.transaction_id)
    (event,) = world.command(replace(again, memo=of.memo))
    assert isinstance(event, TransferDeduplicated)
    return event.first_sequence


def _without_new_fields(now: Any, then: Any) -> Any:
    """Leave out the fields that were appended since."""
    if isinstance(then, dict):
        return {
            name: _without_new_fields(now[name if name in now else _RENAMED[name]], value)
            for name, value in then.items()
        }
    if isinstance(then, list):
        return [_without_new_fields(*each) for each in zip(now, then, strict=True)]
    return now


def _names_in(thing: object) -> Iterator[str]:
    """Yield the names of all structs and enum members in a frame."""
    if isinstance(thing, Enum):
        yield repr(thing)
    elif isinstance(thing, list | tuple):
        for each in thing:
            yield from _names_in(each)
    elif isinstance(thing, Struct):
        yield type(thing).__name__
        yield from _names_in([getattr(thing, name) for name in thing.__struct_fields__])
