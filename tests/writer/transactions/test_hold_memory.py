"""An open hold takes no more of a writer's memory than the operator's guide says."""

import re
import tracemalloc
from pathlib import Path

import pytest

from contracts.messages.events import AccountOpened, EpochOpened, Event, HoldPlaced
from contracts.messages.frames import EventFrame, Source
from contracts.slot_map import SlotMap
from tests.support.memos import LARGEST_MEMO, LONGEST_REFERENCE
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES
from writer.core.machine import Machine
from writer.core.snapshot import dump_state, load_state

GUIDE = Path(__file__).parents[3] / "docs/operate/cluster.md"
COUNT = 2_000


@pytest.mark.parametrize(
    ("row", "memo"),
    [
        ("without a reference", ""),
        ("with the longest reference", LONGEST_REFERENCE),
        ("with that and 512 bytes of metadata", LARGEST_MEMO),
    ],
    ids=["none", "reference", "metadata"],
)
def test_an_open_hold_takes_at_most_its_documented_size(row: str, memo: str) -> None:
    account_id = "a" * 36
    events: list[Event] = [
        EpochOpened("w", bytes(FINGERPRINT_KEY_BYTES)),
        AccountOpened(account_id, "USD", 10**9),
        *(HoldPlaced(account_id, f"{n:036}", 1_000, "USD", 2**42, memo) for n in range(COUNT)),
    ]
    machine, restarted = Machine(0, SlotMap(1)), Machine(0, SlotMap(1))
    machine.apply(EventFrame(1, 1, b"", 0, [Source("p", 1, 1, len(events))], events), machine.tip)
    chunks = [*dump_state(machine, 1)]
    tracemalloc.start()
    try:
        load_state(restarted, iter(chunks))
        assert [*dump_state(restarted, 1)] == chunks  # Python keeps the UTF-8 of what it encodes
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    [kilobytes] = re.findall(rf"\| {row}[^|]*\| ([\d.]+) KB", GUIDE.read_text())
    assert 0.7 < kept / COUNT / (1_000 * float(kilobytes)) <= 1
