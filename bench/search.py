"""`python -m bench.search`: measure searches in a long history, without servers.

Projects synthetic batches into the stores of four partitions, which flush and compact as a reader's
do. Every transfer has a reference and two pairs: one that is rare, and one that half of them have.
At each size in BENCH_PAST (here by default 1 and 10 million) it searches all partitions for random
transfers. All times are CPU time. Needs 3 GB of disk.
"""

import asyncio
import os
import sys
import tempfile
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import median
from time import process_time
from typing import Final

import numpy as np
from msgspec.structs import replace

from bench.past import past_sizes
from bench.reports.comparison import table
from bench.settings import BenchError, read_settings, take_no_arguments
from contracts.limits import PAGE_ENTRIES_DEFAULT
from contracts.memos import memo_of
from contracts.messages.batches import Outcomes, TransferBatch
from contracts.messages.events import AccountOpened
from contracts.messages.frames import DecidedBatch, EventFrame, JournalFrame, Source
from contracts.messages.queries import TransfersQuery, TransfersResponse, encode_response
from reader.core.lineage import Cursor
from reader.core.memtable import Memtable
from reader.core.projection import Projection
from reader.queries.history import History
from reader.queries.transfers import TransferQueryHandler
from reader.service.flusher import Flusher, opened

PAST: Final = "1000000,10000000"
PARTITIONS: Final = 4
ACCOUNT_IDS: Final = [f"user-{number}" for number in range(2_000)]
BATCH_SIZE: Final = 5_000
SNAPSHOT_EVENTS: Final = 100_000
SEARCHES: Final = 100

FILTERS: Final[dict[str, Callable[[int], tuple[str, str]]]] = {
    "id": lambda number: (f"{number:016}", ""),
    "reference": lambda number: ("", f"Order {number}"),
    "rare pair": lambda number: ("", memo_of("", {"customer": f"c{number // 3}"})),
    "common pair": lambda _: ("", memo_of("", {"type": "sale"})),
}
"""A transfer's number → the transaction id and the memo of a search."""


def memo(number: int) -> str:
    """Return the memo of a transfer."""
    metadata = {"customer": f"c{number // 3}", "type": "sale" if number % 2 else "payout"}
    return memo_of(f"Order {number}", metadata)


class Partition:
    """A reader's projection and store."""

    def __init__(self, number: int, folder: Path) -> None:
        self.files, state = opened(folder / str(number), number)
        self.projection = projection = Projection(state, Memtable())
        self.compaction = asyncio.Lock()
        self.flusher = Flusher(
            number, projection, self.files, self.compaction, due_events=SNAPSHOT_EVENTS
        )
        history = History(projection.memtable, self.files)
        self.handler = TransferQueryHandler(number, projection, history)
        self._rng = np.random.default_rng(number)
        events = [AccountOpened(each, "USD", 10**15) for each in ACCOUNT_IDS]
        self._apply(EventFrame(1, 1, b"", 0, [Source("bench", 1, 0, len(events))], [*events]))

    async def add(self, numbers: range, memos: tuple[str, ...]) -> None:
        """Project a batch, and wait for any flush and compaction that it causes."""
        count, accounts = len(numbers), len(ACCOUNT_IDS)
        payers = self._rng.integers(accounts, size=count, dtype="<u4")
        others = self._rng.integers(1, accounts, size=count, dtype="<u4")
        transfers = TransferBatch(
            "bench",
            1,
            None,
            "USD",
            " ".join(ACCOUNT_IDS),
            payers.tobytes(),
            ((payers + others) % accounts).tobytes(),
            self._rng.integers(1, 10_000, size=count, dtype="<i8").tobytes(),
            "".join(f"{number:016}" for number in numbers),
            np.arange(16, 16 * count + 1, 16, dtype="<u4").tobytes(),
            memos,
        )
        outcomes = Outcomes(accounts=np.arange(accounts, dtype="<i4").tobytes())
        first = self.projection.cursor.tip.sequence + 1
        frame = DecidedBatch(1, first, b"", 0, numbers.stop, transfers, outcomes)
        self._apply(frame)
        await self.flusher.added()
        while self.projection.memtable.writing or self.compaction.locked():  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    def _apply(self, frame: JournalFrame) -> None:
        tip = replace(self.projection.cursor.tip, sequence=frame.first_sequence + frame.count - 1)
        self.projection.apply(frame, Cursor(tip, 0))


def search_ms(partitions: list[Partition], transaction_id: str, wanted: str) -> float:
    """Return the readers' CPU time for the first page of a search."""
    query = TransfersQuery(PAGE_ENTRIES_DEFAULT, transaction_id=transaction_id, memo=wanted)
    began, found = process_time(), 0
    for partition in partitions:
        page = partition.handler.newest(query).run()
        if not isinstance(page, TransfersResponse) or page.stopped_at:
            raise BenchError(f"one request was not enough for {query}")
        encode_response(page)
        found += len(page.transfers)
    if not found:
        raise BenchError(f"nothing was found for {query}")
    return (process_time() - began) * 1e3


def measure(partitions: list[Partition], transfers: int) -> list[str]:
    """Return a row of the results."""
    rng = Random(2)  # noqa: S311  # chooses transfers
    first_ms = search_ms(partitions, *FILTERS["id"](0))
    medians = [
        median(search_ms(partitions, *each(rng.randrange(transfers))) for _ in range(SEARCHES))
        for each in FILTERS.values()
    ]
    stored = sum(max(each.flusher.stored_sequence - len(ACCOUNT_IDS), 0) for each in partitions)
    memory = sum(each.files.memory_bytes for each in partitions)
    return [
        f"{transfers:,}",
        f"{transfers - stored:,}",
        f"{first_ms:.0f}",
        *(f"{each:.2f}" for each in medians),
        f"{memory / stored:.1f}" if stored else "-",
    ]


async def run(folder: Path, sizes: list[int]) -> None:
    """Write the history, and print the results so far at each size."""
    head = ["transfers", "in memtables", "first ms", *(f"{each} ms" for each in FILTERS), "bytes"]
    partitions, rows = [Partition(number, folder) for number in range(PARTITIONS)], []
    async with asyncio.TaskGroup() as tasks:
        flushers = [tasks.create_task(each.flusher.run()) for each in partitions]
        await asyncio.sleep(0)
        for before, transfers in pairwise([0, *sizes]):
            for first in range(before, transfers, BATCH_SIZE):
                numbers = range(first, min(first + BATCH_SIZE, transfers))
                partition = partitions[first // BATCH_SIZE % PARTITIONS]
                await partition.add(numbers, tuple(map(memo, numbers)))
            rows.append(measure(partitions, transfers))
            print(table(head, rows), flush=True)
        for each in flushers:
            each.cancel()


def main() -> int:
    """Run the benchmark, and return the exit status."""
    take_no_arguments(__doc__)
    try:
        settings = read_settings()
        sizes = sorted(past_sizes(os.environ.get("BENCH_PAST", PAST)))
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name:
        asyncio.run(run(Path(name), sizes))
    return 0


if __name__ == "__main__":
    sys.exit(main())
