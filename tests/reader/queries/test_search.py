"""A search finds what a filter over all transfers would, and reads little else."""

from pathlib import Path

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from contracts.memos import memo_of
from contracts.messages.commands import LinkedTransfer, Transaction, Transfer
from contracts.messages.queries import TransferResponse, TransfersQuery, TransfersResponse
from infra.storage.integrity import fault_counts
from reader.core.fingerprints import KeyFingerprints
from reader.core.projection import COLUMNS_MIN
from reader.core.search_terms import search_terms
from reader.queries.transfers import TransferQueryHandler
from tests.infra.storage.reads import BLOCK, counted_reads
from tests.journals.recorded import FOLDER, read
from tests.reader.books import is_selected
from tests.reader.desk import Desk
from tests.reader.histories import opened_writer


def found(desk: Desk, query: TransfersQuery) -> list[TransferResponse]:
    page = TransferQueryHandler(0, desk.projection, desk.history).newest(query).run()
    assert isinstance(page, TransfersResponse)
    assert page.stopped_at is None
    return page.transfers


def by(reference: str = "", **metadata: str) -> TransfersQuery:
    return TransfersQuery(500, memo=memo_of(reference, metadata))


def numbered(number: int) -> Transfer:
    """Every seventh is rejected, and every fifth has no reference."""
    metadata = {"half": str(number % 2), "third": "é" * (1 + number % 3), "n": str(number // 2)}
    memo = memo_of(f"Order {number % 50}" if number % 5 else "", metadata if number % 11 else {})
    amount_minor = 1 if number % 7 else 10**9
    return Transfer("issuer", "anna", amount_minor, "USD", f"t{number}", memo=memo)


def test_filters_are_combined_in_batches_and_single_transfers_before_and_after_a_flush(
    tmp_path: Path,
) -> None:
    desk, writer = Desk(tmp_path), opened_writer()
    writer.write_batch("p1", 1, [*map(numbered, range(COLUMNS_MIN + 60))])
    legs = (
        LinkedTransfer("issuer", "anna", 1, "USD", memo_of("Order 1", {"half": "1"})),
        LinkedTransfer("issuer", "bert", 1, "USD", "Fee"),
        LinkedTransfer("issuer", "carl", 1, "USD", "Fee"),
    )
    writer.write([("p1", 1, [Transaction("x", legs), *map(numbered, range(400, 420))])])
    writer.write([("p1", 1, [*map(numbered, range(420, 440))])])
    queries = [
        by("Order 1"),
        by("Fee", half="1"),
        by(half="1"),
        by(half="0", third="éé"),
        by(half="1", n="8"),
        by("Order 12", half="0", third="é"),
        replace(by(half="1"), is_rejected=True),
        replace(by(half="1"), limit=3),
        replace(by(third="é"), transaction_id="t3"),
    ]
    desk.take_all(writer.frames[:-1])
    assert [each.transaction_id for each in found(desk, by("Fee"))] == ["x"]
    desk.take(writer.frames[-1])  # after the memtable was indexed
    for _ in ("memtable", "segment"):
        everything = found(desk, TransfersQuery(500))
        for query in queries:
            expected = [each for each in everything if is_selected(each, query)][: query.limit]
            assert found(desk, query) == expected != [], query
        for query in (by("Order"), by("t3"), by(half="1", n="999"), by("Order 1", half="0")):
            assert found(desk, query) == [], query
        desk.store_pending()


def test_a_rare_term_is_found_among_common_ones_without_reading_their_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    desk, writer = Desk(tmp_path), opened_writer()
    memos = (memo_of("x" * 120, {"common": "1", "rare": str(n)}) for n in range(600))
    batch = [
        Transfer("issuer", "anna", 1, "USD", f"t{n}", memo=memo) for n, memo in enumerate(memos)
    ]
    writer.write_batch("p1", 1, batch)
    desk.take_all(writer.frames)
    desk.store_pending()
    reads = counted_reads(monkeypatch)
    assert [each.transaction_id for each in found(desk, by(common="1", rare="2"))] == ["t2"]
    assert sum(reads) <= 11 * BLOCK < desk.files.segments[0].head.row_bytes // 2


def test_references_with_the_same_fingerprint_are_told_apart(tmp_path: Path) -> None:
    fingerprints = KeyFingerprints()
    fingerprints.use(b"k")
    twins = "2648c0eacb", "0dd8b55540"
    assert len({search_terms(fingerprints, "", each)[0] for each in twins}) == 1
    desk, writer = Desk(tmp_path), opened_writer()
    transfers = [Transfer("issuer", "anna", 1, "USD", each, memo=each) for each in twins]
    writer.write([("p1", 1, transfers)])
    desk.take_all(writer.frames)
    assert desk.memtable.fingerprints.key == fingerprints.key
    for each in twins:
        assert [transfer.transaction_id for transfer in found(desk, by(each))] == [each]


def test_a_store_of_release_1_0_is_rebuilt_and_its_payments_are_found(tmp_path: Path) -> None:
    journal, old = read(FOLDER / "format-8.jsonl").journal(0), Desk(tmp_path)
    old.take_all(journal)
    old.store_pending()
    state, *rest = old.files.load() or iter([b""])
    _, *fields = msgpack.decode(state)
    old.files.store(old.memtable.pending.records(), [msgpack.encode([8, *fields]), *rest])
    faults = fault_counts()

    desk = Desk(tmp_path)
    assert (desk.projection.cursor.tip.sequence, fault_counts()) == (0, faults)
    desk.take_all(journal)
    desk.store_pending()
    payments = found(desk, TransfersQuery(500))
    assert any(each.memo for each in payments)
    for each in payments:
        assert each in found(desk, TransfersQuery(500, transaction_id=each.transaction_id))
        assert each in found(desk, by(each.memo))
