"""A partition's feed resumes from any position without gaps, duplicates or fenced frames."""

from collections import Counter
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from random import Random
from typing import Final, NoReturn

import msgspec
import pytest

from contracts import chain
from contracts.chain import Chained, Tip, advance_tip, genesis, verify_frame
from contracts.cursors import EventCursor
from contracts.limits import FRAME_BYTES_MAX
from contracts.messages.batches import Outcomes
from contracts.messages.commands import Caller, LinkedTransfer, Transfer
from contracts.messages.events import (
    JOURNAL_FORMAT,
    AccountOpened,
    EpochOpened,
    Event,
    TimestampClosed,
    TransactionCompleted,
    TransferCompleted,
)
from contracts.messages.feed import (
    HASH_PREFIX_BYTES,
    CallerResponse,
    FeedPosition,
    FeedQuery,
    FeedRecord,
    FeedResponse,
)
from contracts.messages.frames import DECIDED_BATCH, EVENT_FRAME, DecidedBatch, response_frames
from contracts.messages.queries import Missing, encode_response
from contracts.subjects import journal_stream, journal_subject
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.broker.port import StoredMessage
from infra.broker.verifier import Link
from reader.core.anchors import Anchors
from reader.core.feed import Publisher
from reader.core.lineage import Cursor
from reader.queries.feed import SLICES_MAX, FeedQueryHandler
from reader.queries.journal_cache import JournalCache
from reader.queries.open_frames import EXPANDED_ROWS, OpenFrame, OpenFrames
from simulation.broker.broker import MemoryServer
from tests.support.chained_frames import next_frame
from tests.support.failing_statements import each_statement_failing
from tests.support.transfer_batches import batch_frame_of

KEY: Final = b"the fingerprint key"
START: Final = FeedPosition()


def unused(*_: object) -> NoReturn:
    raise AssertionError("these journals have only self-contained events")


class Journal:
    """A stored journal, and the feed of a reader that has projected all of it."""

    def __init__(self, messages: Sequence[bytes]) -> None:
        times = count(1)
        self.server = MemoryServer(lambda: next(times))
        self.server.add_stream(journal_stream(0), journal_subject(0))
        self.end = Cursor(genesis(0), 0)
        self.chained: list[bytes] = []
        for number, data in enumerate(messages, 1):
            self.server.publish(journal_subject(0), data)
            if isinstance(link := verify_frame(self.end.tip, data), Chained):
                self.end = Cursor(link.tip, number)
                self.chained.append(data)
        self.broker = self.server.connect()
        cache = JournalCache(self.broker, bytes_max=4_000)
        publisher = Publisher(unused, unused, unused, unused, unused, unused)
        self._feed = FeedQueryHandler(0, cache, Anchors(), publisher)

    async def respond(self, after: FeedPosition | None, limit: int = 500) -> FeedResponse | Missing:
        return await self._feed.respond(FeedQuery(after, limit), self.end)

    async def caller(self, transaction_id: str, tip: Tip) -> CallerResponse | Missing:
        """Return the caller of the last event before a tip."""
        return await self._feed.caller(
            transaction_id, EventCursor(tip.sequence, tip.at_ms), self.end
        )

    async def pages(self, after: FeedPosition = START, limit: int = 500) -> list[FeedResponse]:
        pages: list[FeedResponse] = []
        while not pages or pages[-1].has_more:
            page = await self.respond(pages[-1].position if pages else after, limit)
            assert isinstance(page, FeedResponse)
            assert len(page.records) <= limit
            assert (
                len(encoded := response_frames([(1, encode_response(page))])[0]) <= FRAME_BYTES_MAX
            )
            assert KEY not in encoded
            pages.append(page)
        return pages

    async def records(self, after: FeedPosition = START, limit: int = 500) -> list[FeedRecord]:
        return [record for page in await self.pages(after, limit) for record in page.records]


def frames_of(*chunks: Sequence[Event]) -> list[bytes]:
    tip, frames = genesis(0), []
    for events in chunks:
        tip, data = next_frame(tip, *events)
        frames.append(data)
    return frames


def openings(letters: str) -> list[bytes]:
    """Return a frame for each letter, which opens an account of that name."""
    return frames_of(*([AccountOpened(letter, "USD", 0)] for letter in letters))


def turbulent() -> tuple[list[bytes], list[Event]]:
    """Return a journal with fenced frames, duplicates and garbage, and its real openings."""
    rng, tip, messages, opened = Random(7), genesis(0), list[bytes](), list[Event]()
    late: list[bytes] = []
    for number in range(80):
        events: list[Event] = [
            AccountOpened(f"a-{number}-{each}", "USD", 0) for each in range(rng.randint(1, 4))
        ]
        opened += events
        if number % 10 == 0:
            fork, first = next_frame(tip, AccountOpened("late", "USD", 0))
            late += [first, next_frame(fork, AccountOpened("late", "USD", 0))[1], b"garbage"]
            late += messages[-1:]
            events = [EpochOpened("writer", KEY, JOURNAL_FORMAT), *events, TimestampClosed()]
        tip, data = next_frame(tip, *events)
        messages.append(data)
        if late and rng.random() < 0.4:
            messages.append(late.pop(0))
    return messages, opened


@pytest.mark.parametrize("limit", [1, 2, 7, 500])
async def test_pages_of_any_size_have_each_event_once_and_no_fenced_one(limit: int) -> None:
    messages, opened = turbulent()
    assert [record.event for record in await Journal(messages).records(limit=limit)] == opened


@pytest.mark.slow
async def test_positions_and_ids_survive_a_restore_that_drops_fenced_frames() -> None:
    old = Journal(turbulent()[0])
    restored, records = Journal(old.chained), await old.records()
    for number, page in enumerate(await old.pages(limit=3), 1):
        assert await restored.records(page.position) == records[3 * number :]


@pytest.mark.parametrize("restored", ["abxy", "abxyz", "abxd", "abxde" + 100 * "f"])
async def test_a_position_of_a_lost_history_is_rejected(restored: str) -> None:
    _, kept, _, lost = await Journal(openings("abcd")).pages(limit=1)
    journal = Journal(openings(restored))
    for limit in (0, 1):
        assert await journal.respond(lost.position, limit) is Missing.HISTORY
    assert len(await journal.records(kept.position)) == len(restored) - 2


async def test_a_position_beyond_the_end_is_rejected_only_if_the_end_is_newer() -> None:
    """Otherwise this reader may merely be behind the one that served the last page."""
    journal = Journal(openings("abc"))
    assert await journal.respond(FeedPosition(9, 9, b"1234", at_ms=2)) is Missing.HISTORY
    assert await journal.respond(FeedPosition(9, 9, b"1234", at_ms=3)) is Missing.SEQUENCE


@pytest.mark.parametrize("known", ["", "ab"])
async def test_the_end_is_a_position_before_all_later_events(known: str) -> None:
    now = await Journal(openings(known)).respond(None)
    assert isinstance(now, FeedResponse)
    assert (now.records, now.has_more) == ([], False)
    assert len(await Journal(openings(known + "xyz")).records(now.position)) == 3


@pytest.mark.parametrize("changed", [0, 1, 2])
async def test_a_frame_that_was_modified_later_is_never_reported(
    changed: int, new_faults: Callable[[], Counter[str]]
) -> None:
    journal = Journal(openings("abc"))
    stored = journal.server.streams[journal_stream(0)].messages
    data = stored[changed].data.replace(b"USD", b"EUR")
    stored[changed] = msgspec.structs.replace(stored[changed], data=data)
    assert await journal.respond(START) is Missing.JOURNAL
    assert new_faults() == {"damaged_journal": 1}


def paid_by(client: str, tip: Tip, transaction_id: str, late_ms: int = 0) -> tuple[Tip, bytes]:
    """Return a frame with an event of no client and then a client's payment, and its tip."""
    payment = TransferCompleted("a", "b", 1, "USD", transaction_id)
    before = msgspec.structs.replace(tip, at_ms=tip.at_ms + late_ms)
    frame = msgspec.structs.replace(
        EVENT_FRAME.decode(next_frame(before, TimestampClosed(), payment)[1]),
        callers=(Caller(client, may_debit_any=True),),
        caller_indexes=(0, 1),
    )
    data = EVENT_FRAME.encode(frame)
    return advance_tip(tip, frame, data), data


async def test_the_caller_of_every_payment_is_found_among_fenced_frames() -> None:
    tips, messages = [genesis(0)], list[bytes]()
    for number in range(150):
        tip, data = paid_by(f"client-{number}", tips[-1], f"t{number}")
        messages.append(data)
        if number % 3 == 2:  # a former leader has the next payment's sequence, and an old one
            fork, _ = paid_by("fenced", tips[-1], "other")
            id_and_delay = (f"t{number + 1}", 1) if number % 2 else ("other", 0)
            messages += [paid_by("fenced", fork, *id_and_delay)[1], b"garbage", messages[0]]
        tips.append(tip)
    journal = Journal(messages)
    for number, tip in enumerate(tips[1:]):
        assert await journal.caller(f"t{number}", tip) == CallerResponse(f"client-{number}")


async def test_a_caller_that_was_modified_later_is_never_reported(
    new_faults: Callable[[], Counter[str]],
) -> None:
    tip, first = paid_by("mallory", genesis(0), "t1")
    journal = Journal([first, paid_by("bob", tip, "t2")[1]])
    stored = journal.server.streams[journal_stream(0)].messages
    stored[0] = msgspec.structs.replace(stored[0], data=first.replace(b"mallory", b"alice-1"))
    assert await journal.caller("t1", tip) is Missing.JOURNAL
    assert new_faults() == {"damaged_journal": 1}


async def test_a_truncated_journal_is_read_through_the_archive(tmp_path: Path) -> None:
    messages, opened = turbulent()
    journal, stream = Journal(messages), journal_stream(0)
    stored, archive = list(journal.server.streams[stream].messages), Archive(Folder(tmp_path))
    name = (await journal.broker.extent(stream)).archived_as
    archive.store(name, stored[:30])
    archive.store(name, stored[30:60])
    await journal.broker.truncate(stream, 60)
    assert await journal.respond(START) is Missing.JOURNAL
    journal.broker.archive = archive
    assert [record.event for record in await journal.records(limit=11)] == opened


async def test_a_query_examines_a_bounded_number_of_internal_events() -> None:
    internal = [[TimestampClosed()]] * (SLICES_MAX + 1)
    pages = await Journal(frames_of(*internal, [AccountOpened("a", "USD", 0)])).pages()
    assert [len(page.records) for page in pages] == [0, 1]


async def test_a_page_of_the_largest_events_fits_in_a_message() -> None:
    transfer = LinkedTransfer(64 * "a", 64 * "b", 1, "USD", 140 * "\N{MONEY BAG}")
    events = [TransactionCompleted(f"t{number}", 16 * (transfer,)) for number in range(120)]
    pages = await Journal(frames_of(events[:60], events[60:])).pages()
    assert len(pages) == 2
    assert [record.event for page in pages for record in page.records] == events


def batches(*counts: int) -> list[bytes]:
    """Return frames with batches of completed transfers, whose ids are their sequences."""
    tip, frames = genesis(0), []
    for size in counts:
        sequences = range(tip.sequence + 1, tip.sequence + 1 + size)
        transfers = batch_frame_of([Transfer("a", "b", 1, "USD", str(n)) for n in sequences])
        frame = DecidedBatch(tip.epoch, sequences[0], tip.hash, 0, 1, transfers, Outcomes())
        frames.append(DECIDED_BATCH.encode(frame))
        tip = advance_tip(tip, frame, frames[-1])
    return frames


@pytest.mark.parametrize("limit", [49, 500])
async def test_the_pages_of_a_batch_share_its_verification_and_its_expansion(
    limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = 2 * EXPANDED_ROWS + 7
    journal = Journal(batches(size, size))
    calls = Counter[str]()
    for owner, name in ((chain, "frame_hash"), (DecidedBatch, "expanded")):

        def counted(*arguments, name=name, original=getattr(owner, name)):  # type: ignore[no-untyped-def]  # noqa: B008
            calls[name] += 1
            return original(*arguments)

        monkeypatch.setattr(owner, name, counted)
    records = await journal.records(limit=limit)
    ids = [getattr(record.event, "transaction_id", None) for record in records]
    assert ids == [str(sequence) for sequence in range(1, 2 * size + 1)]
    assert [record.sequence for record in records] == [*range(1, 2 * size + 1)]
    assert calls["frame_hash"] <= 3  # the second frame also confirms the first
    assert calls["expanded"] <= 2 * 4


async def test_an_open_frame_serves_only_positions_of_its_own_history() -> None:
    journal = Journal(batches(9, 9))
    page = await journal.respond(START, limit=3)
    assert isinstance(page, FeedResponse)
    foreign = msgspec.structs.replace(page.position, hash=bytes(len(page.position.hash)))
    assert await journal.respond(foreign) is Missing.HISTORY
    beyond_its_frame = msgspec.structs.replace(page.position, sequence=12)
    assert await journal.respond(beyond_its_frame) is Missing.HISTORY
    for _ in range(2):  # a consumer may read from the same position again
        assert [each.sequence for each in await journal.records(page.position)] == [*range(4, 19)]


async def test_a_page_that_fails_with_an_exception_has_the_right_events_when_retried() -> None:
    messages = batches(600)
    for _ in each_statement_failing(OpenFrame.events):
        journal = Journal(messages)
        position = START
        for first in range(1, 600, 100):
            try:
                page = await journal.respond(position, limit=100)
            except MemoryError:
                page = await journal.respond(position, limit=100)
            assert isinstance(page, FeedResponse)
            assert [each.sequence for each in page.records] == [*range(first, first + 100)]
            position = page.position


def test_the_open_frames_of_all_partitions_share_one_limit_of_memory() -> None:
    (data,) = batches(100)
    step = verify_frame(genesis(0), data)
    assert isinstance(step, Chained)
    frame = OpenFrame(Link(step.tip, step.content, StoredMessage(1, 0, "", data)))
    position = FeedPosition(5, 1, step.tip.hash[:HASH_PREFIX_BYTES], 1)
    frames = OpenFrames(bytes_max=2 * frame.size_bytes)
    for partition in (0, 1, 0, 2):
        frames.keep(partition, frame)
    assert [frames.at(partition, position) for partition in range(3)] == [frame, None, frame]
    assert frames.size_bytes == 2 * frame.size_bytes
