"""A reader's files keep the format of 2.5 until finalization, and then get a key index."""

from collections.abc import Sequence
from hashlib import sha256
from itertools import product
from pathlib import Path

import numpy as np
import pytest
from msgspec import ValidationError, msgpack
from msgspec.structs import replace

from contracts.messages.commands import Transfer
from contracts.messages.queries import TransfersQuery
from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import AwaitedFileError, read_chunks, snapshot_files
from reader.core.fingerprints import texts_of
from reader.core.memtable import Memtable
from reader.core.projection import Projection
from reader.core.rows import RejectionRow, State, TransferRow
from reader.core.search_terms import key_terms
from reader.queries.history import History
from reader.queries.search import Search
from reader.service.flusher import opened_despite_damage
from tests.infra.storage.reads import counted_reads
from tests.reader.desk import Desk
from tests.reader.histories import OPENED, transfer
from tests.reader.journal_writer import Writer

FORMAT_OF_2_5 = 13


def payments(prefix: str, count: int) -> list[Transfer]:
    return [transfer("issuer", "anna", 1 + n % 9, f"{prefix}-{n}") for n in range(count)]


def test_until_finalization_the_files_have_the_bytes_of_release_2_5(tmp_path: Path) -> None:
    """The expected hashes come from running this test on that release."""
    writer = Writer(journal_format=FORMAT_OF_2_5)
    writer.write([("p1", 1, OPENED)])
    writer.write_batch("p1", 1, payments("an-id-that-lets-few-rows-fill-a-block" + "-" * 20, 260))
    writer.write([("p1", 1, payments("single", 3))])
    mixed = [replace(each, memo="Miete für März") for each in payments("mixed", 8)]
    mixed += [transfer("anna", "bert", 10**9, "too-much"), transfer("nobody", "anna", 1, "who")]
    writer.write_batch("p1", 1, mixed)
    desk = Desk(tmp_path)
    desk.take_all(writer.frames)
    desk.store_pending()
    hashes = {path.name: sha256(path.read_bytes()).hexdigest()[:16] for path in tmp_path.iterdir()}
    assert hashes == {
        "ids-1": "d9d82eafd476503a",
        "segment-2": "e47cf3e7127b68d9",
        "snapshot": "74ab577c89e3e968",
    }


class Upgrade:
    """A reader whose journal begins in the format of 2.5. It restarts after each flush."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.writer = Writer(journal_format=FORMAT_OF_2_5)
        self.writer.write([("p1", 1, OPENED)])
        self.desk = Desk(folder)

    def flush(self) -> None:
        self.desk.take_all(self.writer.frames[self.desk.projection.cursor.stream_sequence :])
        self.desk.store_pending()
        self.desk = Desk(self.folder)

    def pay(self, transfers: Sequence[Transfer]) -> list[str]:
        """Flush a batch, and return the names of the new files."""
        before = snapshot_files(self.folder) if self.desk.files.segments else []
        self.writer.write_batch("p1", 1, transfers)
        self.flush()
        return [path.name for path in snapshot_files(self.folder)[:-1] if path not in before]

    def without(self, awaited: Sequence[str]) -> History:
        """Return the history of a reader that is still downloading some files."""
        files, state = opened_despite_damage(self.folder, 0, awaited)
        return History(Projection(state, Memtable()), files)

    def is_readable_by_2_5(self) -> bool:
        try:
            msgpack.decode(next(read_chunks(self.folder)), type=State)
        except ValidationError:
            return False
        return not any(segment.hash_count for segment in self.desk.files.segments)


def kinds(names: Sequence[str]) -> list[str]:
    return [name.partition("-")[0] for name in names]


def amount_of(history: History, transaction_id: str, payer_id: str = "issuer") -> int | None:
    row = history.outcome((payer_id, transaction_id))
    assert row is None or isinstance(row, TransferRow | RejectionRow)
    return None if row is None else row.amount_minor


@pytest.mark.parametrize("event", ["FormatRaised", "EpochOpened"])
def test_only_the_journal_turns_the_new_format_on_and_nothing_turns_it_off(
    tmp_path: Path, event: str
) -> None:
    reader = Upgrade(tmp_path)
    assert kinds(reader.pay(payments("before", 3))) == ["ids", "segment"]
    assert reader.is_readable_by_2_5()

    if event == "FormatRaised":
        reader.writer.raise_format()
    else:
        reader.writer.journal_format = FORMAT_OF_2_5 + 1
        reader.writer.open_epoch()
    reader.flush()
    assert not reader.is_readable_by_2_5()
    assert kinds(reader.pay(payments("after", 3))) == ["segment"]

    reader.writer.journal_format = FORMAT_OF_2_5  # a leader whose view of the version lags
    reader.writer.open_epoch()
    assert kinds(reader.pay(payments("later", 3))) == ["segment"]
    assert not reader.is_readable_by_2_5()
    for prefix in ("before", "after", "later"):
        assert amount_of(reader.desk.history, f"{prefix}-2") == 3


def test_every_key_is_found_before_and_after_a_compaction_of_both_formats(tmp_path: Path) -> None:
    reader = Upgrade(tmp_path)
    sent = []
    for number in range(8):
        if number == 3:
            reader.writer.raise_format()
        single = transfer("issuer", "bert", 5, f"single-{number}")
        reader.writer.write([("p1", 1, [single])])
        batch = [
            transfer("anna", "bert", 10**9, f"declined-{number}"),
            *payments(f"batch-{number}", 3),
            transfer("anna", "bert", 7, f"batch-{number}-0"),  # another payer with the same id
            transfer("nobody", "bert", 8, f"unknown-{number}"),
            transfer("issuer", "remote", 9, f"sent-{number}"),
        ]
        reader.pay([single, *batch])  # it begins with a duplicate, which has no row
        sent += [single, *batch]
    keys = [(each.from_account_id, each.transaction_id) for each in sent]
    unused = [("bert", "batch-5-0"), ("issuer", "batch-9-0"), ("nobody", "batch-5-0")]
    expected = [(each.transaction_id, each.amount_minor) for each in sent]
    for segment_count in (8, 1):
        assert len(reader.desk.files.segments) == segment_count
        rows = reader.desk.history.outcomes([*unused, *keys])
        simple_rows = [row for row in rows if isinstance(row, TransferRow | RejectionRow)]
        assert [(row.transaction_id, row.amount_minor) for row in simple_rows] == expected
        reader.desk.files.merge()
        reader.flush()


def test_keys_with_the_same_hash_are_told_apart(tmp_path: Path) -> None:
    reader = Upgrade(tmp_path)
    reader.writer.raise_format()
    reader.flush()
    fingerprints = reader.desk.memtable.fingerprints
    random_text = np.random.default_rng(1).bytes(6 * 200_000).hex()
    ids = [random_text[at : at + 12] for at in range(0, len(random_text), 12)]
    issuer = np.zeros(len(ids), np.int64)
    terms = key_terms(fingerprints, issuer, fingerprints.first_sums(texts_of(ids)))
    order = terms.argsort()
    at, *_ = np.flatnonzero(np.diff(terms[order]) == 0)
    one, twin = ids[order[at]], ids[order[at + 1]]

    reader.pay([transfer("issuer", "anna", 11, one), *payments("first", 2)])
    assert amount_of(reader.desk.history, twin) is None
    reader.pay([transfer("issuer", "anna", 22, twin), *payments("second", 2)])
    assert [amount_of(reader.desk.history, each) for each in (one, twin)] == [11, 22]


def test_an_unused_key_costs_no_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reader = Upgrade(tmp_path)
    reader.writer.raise_format()
    reader.pay(payments("paid", 9))
    reads = counted_reads(monkeypatch)
    assert reader.desk.history.outcomes([("issuer", "new"), ("anna", "paid-0")]) == []
    assert reads == []


def test_no_key_is_called_unused_while_a_file_that_may_have_it_is_awaited(tmp_path: Path) -> None:
    reader = Upgrade(tmp_path)
    old_run, old_segment = reader.pay(payments("old", 3))
    reader.writer.raise_format()
    (first,) = reader.pay(payments("first", 3))
    reader.pay(payments("second", 3))

    # What `amount_of` returns for each id. The others are unknown as yet.
    known_by_awaited: dict[tuple[str, ...], dict[str, int | None]] = {
        (old_run, old_segment, first): {"second-0": 1},
        (old_segment, first): {"second-0": 1},
        (old_run, old_segment): {"second-0": 1, "first-0": 1},
        (old_segment,): {"second-0": 1, "first-0": 1, "unused": None},
    }
    for awaited, known in known_by_awaited.items():
        history = reader.without(awaited)
        for each in ("old-0", "first-0", "second-0", "unused"):
            if each in known:
                assert amount_of(history, each) == known[each]
            else:
                with pytest.raises(AwaitedFileError):
                    history.outcomes([("issuer", "second-0"), ("issuer", each)])


def test_the_key_of_a_lost_segment_is_not_called_unused(tmp_path: Path) -> None:
    reader = Upgrade(tmp_path)
    reader.writer.raise_format()
    (lost,) = reader.pay(payments("lost", 3))
    reader.pay(payments("kept", 3))
    (tmp_path / lost).unlink()
    history = reader.without([])
    assert amount_of(history, "kept-0") == 1
    with pytest.raises(CorruptFileError):
        amount_of(history, "lost-0")


def test_every_page_of_outcomes_is_the_same_whether_they_are_listed_as_spans_or_not(
    tmp_path: Path,
) -> None:
    """The batch has a span, 64 transfers with a duplicate among them, two spans, and a rest."""
    reader = Upgrade(tmp_path)
    reader.writer.raise_format()
    batch = payments("t", 260)
    batch[70] = batch[0]
    first = reader.writer.tip.sequence + 1
    reader.writer.write_batch("p1", 1, batch)
    reader.desk.take_all(reader.writer.frames)
    listed = [first + position for position in range(260) if position != 70]
    bounds = [first + position for position in (-1, 0, 62, 63, 64, 127, 128, 129, 193, 256, 260)]
    for _ in ("in memory", "on disk"):
        history = reader.desk.history
        for after, before, limit in product(bounds, bounds, (1, 3, 66)):
            rows = history.outcomes_between(after, before, limit, np.empty(0, np.int64))
            expected = [each for each in listed[::-1] if after < each < before][:limit]
            assert [row.sequence for row in rows] == expected
        search = Search(TransfersQuery(limit=1), reader.desk.memtable.fingerprints, 0, 10**6)
        assert [row.sequence for row in search.rows(history)] == listed[::-1]
        reader.flush()
