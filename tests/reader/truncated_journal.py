"""A journal whose beginning only the archive has, and whose parts a test can forge."""

from itertools import count
from pathlib import Path
from typing import Final

import pytest
from msgspec.structs import replace

from contracts.chain import Tip, genesis, tip_after
from contracts.messages.events import JOURNAL_FORMAT, AccountOpened, EpochOpened
from contracts.messages.feed import FeedPosition, FeedQuery, FeedResponse
from contracts.messages.frames import decode_events
from contracts.messages.queries import Missing
from contracts.subjects import journal_stream, journal_subject
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.broker.port import StoredMessage
from reader.core.anchors import ANCHOR_EVENTS, Anchors
from reader.core.feed import Publisher
from reader.core.lineage import Cursor
from reader.core.memtable import Memtable
from reader.core.projection import Projection
from reader.core.rows import State
from reader.core.snapshot import dump_state, state_in
from reader.queries.feed import FeedQueryHandler, position_at
from reader.queries.journal_cache import JournalCache
from simulation.broker.broker import MemoryServer
from tests.backup.growing_wallet import SECRET
from tests.support.chained_frames import next_frame

STREAM: Final = journal_stream(0)
FRAME_EVENTS: Final = ANCHOR_EVENTS // 8
PART_FRAMES: Final = 5
FRAME_COUNT: Final = 22
REAL: Final = 100_001
FORGED: Final = 900_000_001


def frames_after(tip: Tip, last: int, limit: int, events: int = FRAME_EVENTS) -> list[bytes]:
    """Return frames of this many events up to number `last`, which open accounts with a `limit`."""
    frames = []
    while tip.sequence < last * events:
        names = (f"a{tip.sequence + each}" for each in range(events))
        first, *rest = (AccountOpened(name, "USD", limit) for name in names)
        epoch = EpochOpened("w", b"k" * 16, JOURNAL_FORMAT)
        tip, data = next_frame(tip, first if tip.sequence else epoch, *rest)
        frames.append(data)
    return frames


class Wallet:
    """A journal of which NATS keeps only the end."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.frames = frames_after(genesis(0), FRAME_COUNT, REAL)
        self.server = MemoryServer(count(1).__next__)
        self.broker = self.server.connect()
        self.archive = self.broker.archive = Archive(Folder(folder))
        self.name = ""
        self.stored: list[StoredMessage] = []

    async def append(self, first: int, last: int) -> None:
        writer = self.server.connect()
        await writer.ensure_streams(1)
        self.name = (await writer.extent(STREAM)).archived_as
        for data in self.frames[first - 1 : last]:
            self.server.publish(journal_subject(0), data)
            self.stored.append(self.server.streams[STREAM].messages[-1])
        for at in range(0, last - PART_FRAMES, PART_FRAMES):
            self.archive.store(self.name, self.stored[at : at + PART_FRAMES])

    async def truncate(self) -> None:
        await self.server.connect().truncate(STREAM, FRAME_COUNT - FRAME_COUNT % PART_FRAMES)

    def forge(self, first: int, last: int) -> None:
        """Replace the parts with these frames by others that continue the chain."""
        tip = tip_after(self.frames[first - 2]) if first > 1 else genesis(0)
        forged = iter(frames_after(tip, last, FORGED))
        for start in range(first, last, PART_FRAMES):
            real = self.archive.messages(self.name, start)
            self.lose(start)
            self.archive.store(self.name, [replace(each, data=next(forged)) for each in real])

    def lose(self, first: int) -> None:
        (self.folder / self.name / str(first)).unlink()

    def cursor(self, frame: int) -> Cursor:
        return Cursor(tip_after(self.frames[frame - 1]), frame)

    def anchors(self) -> Anchors:
        """Return those of a reader that has projected the journal, and restarted."""
        projection = Projection(State(Cursor(genesis(0), 0)), Memtable())
        for number, data in enumerate(self.frames, 1):
            projection.apply(decode_events(data), self.cursor(number))
        return Projection(state_in(dump_state(projection)), Memtable()).anchors

    def feed(self, anchors: Anchors) -> FeedQueryHandler:
        publisher = Publisher(*6 * [pytest.fail])  # type: ignore[arg-type]
        return FeedQueryHandler(
            0, JournalCache(self.broker, self.archive, secret=SECRET), anchors, publisher
        )

    async def limits(self, feed: FeedQueryHandler, after_frame: int) -> set[int] | Missing:
        """Return the overdraft limits in one page of the feed."""
        after = position_at(self.cursor(after_frame)) if after_frame else FeedPosition()
        page = await feed.respond(FeedQuery(after, 10), self.cursor(FRAME_COUNT))
        if not isinstance(page, FeedResponse):
            return page
        events = [each.event for each in page.records]
        return {each.overdraft_limit_minor for each in events if isinstance(each, AccountOpened)}
