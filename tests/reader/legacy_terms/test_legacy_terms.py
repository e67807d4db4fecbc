"""The entries that a reader of 1.1 stored show their terms without a rebuild."""

import asyncio
import lzma
from pathlib import Path

import pytest
from msgspec import msgpack

from contracts.messages.changes import UNKNOWN_TERMS, EntryTerms
from contracts.messages.queries import EntriesQuery, EntriesResponse
from contracts.slot_map import SlotMap
from proxy.gateway.gateway import Gateway
from tests.proxy.world import DEADLINE_S, running
from tests.reader.legacy_terms.record import ANN, FEES, RECORDINGS, SHOP, Recording
from tests.reader.running import Journals, Running

REFUND = EntryTerms(original_payer_id=ANN, original_id="order")
FORCED = EntryTerms(is_forced=True)


@pytest.mark.parametrize(
    ("partitions", "has_files", "of_second_payer"),
    [(1, True, REFUND), (4, True, UNKNOWN_TERMS), (4, False, REFUND)],
    ids=["one partition", "four partitions", "rebuilt"],
)
async def test_payments_of_1_1_show_what_they_were(
    tmp_path: Path, partitions: int, of_second_payer: EntryTerms, *, has_files: bool
) -> None:
    data = lzma.decompress(RECORDINGS.read_bytes())
    recording = msgpack.decode(data, type=dict[int, Recording])[partitions]
    journals = Journals(partitions)
    for partition, frames in enumerate(recording.journals):
        await journals.append(frames, partition)
    for name, content in recording.files.items() if has_files else ():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    found = {}
    async with Running(journals, tmp_path, partitions) as reader:
        gateway = Gateway(reader.client, "proxy", SlotMap(partitions))
        async with running(gateway.run()), asyncio.timeout(DEADLINE_S):
            for account_id in (ANN, SHOP, FEES):
                page = await gateway.query(EntriesQuery(account_id, 50, order="asc"))
                assert isinstance(page, EntriesResponse)
                found[account_id] = [entry.terms for entry in page.entries]
    assert found == {
        ANN: [None, None, None, REFUND, REFUND, REFUND, FORCED],
        SHOP: [None, None, REFUND, REFUND, FORCED],
        FEES: [None, of_second_payer],
    }
