"""What a reader keeps in memory is proportional to the size of the requests."""

import asyncio
import struct
import tracemalloc
from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec import msgpack

from contracts.limits import TRANSACTION_TRANSFERS_MAX
from contracts.messages.changes import Change
from contracts.messages.commands import Command, LinkedTransfer, PlaceHold, Transaction, Transfer
from contracts.messages.events import HoldPlaced
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source
from reader.core.holds import OpenHolds
from reader.core.rows import Hold
from reader.core.search_terms import search_terms
from reader.core.snapshot import dump_state, state_in
from reader.service.flusher import Flusher
from tests.reader.desk import Desk, stored_rows
from tests.reader.histories import issuer_and_anna, opened_writer
from tests.support.memos import LARGEST_MEMO

LONGEST = LARGEST_MEMO


@pytest.mark.slow
@pytest.mark.parametrize("memo", ["", LONGEST], ids=["no memo", "largest memo"])
def test_an_open_hold_takes_little_more_than_its_size_in_snapshots_and_restarts(
    tmp_path: Path, memo: str
) -> None:
    count, desk, writer = 5_000, Desk(tmp_path), issuer_and_anna()
    holds = [HoldPlaced("issuer", f"{n:036}", 1, "USD", 0, memo) for n in range(count)]
    desk.take_all(writer.frames)
    for at in range(0, count, 500):
        tip, sources = desk.projection.cursor.tip, [Source("p1", at, writer.at_ms, 500)]
        frame = EventFrame(1, tip.sequence + 1, tip.hash, 0, sources, [*holds[at : at + 500]])
        desk.take(EVENT_FRAME.encode(frame))
    desk.store_pending()
    size = count * (len("issuer") + 36 + 32 + len(memo.encode()))

    tracemalloc.start()
    try:
        restarted = Desk(tmp_path).projection
        kept, peak = tracemalloc.get_traced_memory()
        tracemalloc.reset_peak()
        written = sum(map(len, dump_state(restarted)))
        _, snapshot_peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size // 2 < written < kept < 2 * size
    assert max(peak, snapshot_peak) - kept < size
    sequence = writer.tip.sequence + count
    last = Hold("issuer", holds[-1].hold_id, sequence, writer.at_ms, 1, 0, memo)
    assert restarted.transactions.holds.get("issuer", last.hold_id) == last
    assert len(restarted.transactions.holds) == count


def test_holds_whose_ids_begin_alike_are_told_apart() -> None:
    ids, holds = ["a", "a-", "a0", "aA", "a_", "aa"], OpenHolds()
    placed = {(a, h): Hold(a, h, 32, 33, 0x2020, 0, " ! ") for a in ids for h in ids}
    for hold in reversed(placed.values()):
        assert holds.get(hold.account_id, hold.hold_id) is None
        holds.add(hold)
    for (account_id, hold_id), hold in placed.items():
        later = [placed[account_id, each] for each in ids if each > hold_id]
        assert holds.after(account_id, hold_id, 9) == later
        assert holds.after(account_id, "", 9) == [hold, *later]
        assert holds.pop(account_id, hold_id) == hold
        assert holds.get(account_id, hold_id) is None


def test_holds_in_a_snapshot_of_1_x_are_restored_and_are_not_binding(tmp_path: Path) -> None:
    head, _, memos, _, *rest = dump_state(Desk(tmp_path).projection)
    old_head = msgpack.encode(msgpack.decode(head)[:-3])  # without the fields since 2.0
    old_hold = b"ann h " + struct.pack("<4q", 32, 33, 5, 0) + b"earlier a memo"
    holds = msgpack.encode([old_hold]), msgpack.encode([])
    state = state_in(iter([old_head, *holds, memos, *rest]))
    restored = OpenHolds(state.holds).get("ann", "h")
    assert restored == Hold("ann", "h", 32, 33, 5, 0, "a memo", replaces="earlier")


_LEGS = (LinkedTransfer("issuer", "anna", 1, "USD"),) * TRANSACTION_TRANSFERS_MAX
_IDS = [f"t{number}" for number in range(20)]


@pytest.mark.parametrize(
    ("commands", "is_flushed"),
    [
        ([Transfer("issuer", "anna", 1, "USD", each * 12) for each in _IDS], False),
        ([Transaction(each, _LEGS[:2]) for each in _IDS], False),
        ([Transfer("issuer", "anna", 1, "USD", each, memo=LONGEST) for each in _IDS], True),
        ([PlaceHold("issuer", each, 1, 0, LONGEST) for each in _IDS], True),
        ([Transaction(each, _LEGS) for each in _IDS], True),
    ],
    ids=["transfers", "purchases", "long transfers", "long holds", "long transactions"],
)
async def test_large_events_fill_the_memtable_sooner(
    tmp_path: Path, commands: Sequence[Command], *, is_flushed: bool
) -> None:
    desk, writer = Desk(tmp_path), opened_writer()
    flusher = Flusher(0, desk.projection, desk.files, asyncio.Lock(), due_events=4 * len(commands))
    running = asyncio.create_task(flusher.run())
    await asyncio.sleep(0)
    writer.write([("p1", 1, commands)])
    desk.take_all(writer.frames)
    await flusher.added()
    assert bool(desk.memtable.writing) == is_flushed
    running.cancel()
    await asyncio.wait([running])


def test_a_few_long_memos_do_not_widen_the_other_rows_of_their_batch(tmp_path: Path) -> None:
    writer = issuer_and_anna()
    payees = ["anna", "anna", "nobody"] * 200
    batch = [
        Transfer("issuer", payee, 1, "USD", f"t{at}", memo="" if at % 100 else LONGEST)
        for at, payee in enumerate(payees)
    ]
    writer.write_batch("p1", 1, [batch[0], *batch])  # a duplicate has no row
    outcomes = []
    for expands in (True, False):
        desk, changes = Desk(tmp_path / str(expands), expands=expands), list[Change]()
        for frame in writer.frames:
            desk.take(frame, changes)
        counted_bytes = desk.memtable.new_bytes
        desk.store_pending()
        [segment] = desk.files.segments
        term = search_terms(desk.memtable.fingerprints, "", LONGEST)[0]
        found = segment.sequences(term, 0, writer.tip.sequence + 1, len(batch))
        outcomes.append((changes, found, stored_rows(desk.files.folder)))
    assert outcomes[0] == outcomes[1]
    assert max(counted_bytes, segment.head.row_bytes) < 200 * len(batch)
