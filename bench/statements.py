"""`python -m bench.statements`: measure statements and historical balances in a long history.

Writes synthetic transfers between 2,000 accounts to a reader's store. At each size in BENCH_PAST it
opens the store as a starting reader would, then queries pages of 50 entries and balances at random
points in time. Queries are measured in wall-clock time, startup and writing in CPU time. Needs 20
GB of disk.
"""

import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import asdict
from itertools import islice, pairwise
from pathlib import Path
from random import Random
from statistics import quantiles
from time import perf_counter, process_time
from typing import Final

import numpy as np

from bench.past import PAST, past_sizes
from bench.reports.comparison import table
from bench.reports.past import STATEMENTS_HEAD, Statements, statements_row
from bench.reports.results import write_document
from bench.rig import machine
from bench.settings import BenchError, read_settings, take_no_arguments
from contracts.messages.batches import Outcomes, TransferBatch
from contracts.messages.frames import DecidedBatch
from infra.storage.partition_store import PartitionStore
from reader.core.batch_rows import DecidedRows
from reader.core.fingerprints import KeyFingerprints
from reader.core.memtable import Memtable
from reader.queries.history import History, store

ACCOUNTS: Final = 2_000
BATCH_SIZE: Final = 5_000
"""Transfers per batch."""
BATCH_INTERVAL_MS: Final = 200
"""Time between two batches."""
SEGMENT_BATCHES: Final = 20
"""Batches per segment, chosen so that a segment is as large as in a real reader."""
LOOKUPS: Final = 2_000
PAGE: Final = 50
STATE: Final = [b"no state"]


def main() -> int:
    """Write the history and measure it, and return the exit status."""
    take_no_arguments(__doc__)
    try:
        settings = read_settings()
        sizes = sorted(past_sizes(os.environ.get("BENCH_PAST", PAST)))
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    described = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    measured: list[Statements] = []
    with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name:
        files = PartitionStore(Path(name))
        files.clear()
        batches = synthetic_batches()
        for before, transfers in pairwise([0, *sizes]):
            storing_us = write(files, batches, transfers - before)
            measured.append(measure(Path(name), transfers, storing_us))
            print(table(STATEMENTS_HEAD, map(statements_row, measured)), flush=True)
    summaries = [asdict(each) for each in measured]
    path = write_document(
        "statements", "bench.statements", settings, described, summaries=summaries
    )
    print(f"\nWritten to {path}")
    return 0


def synthetic_batches() -> Iterator[DecidedRows]:
    """Yield an endless sequence of decided batches."""
    rng, fingerprints = np.random.default_rng(1), KeyFingerprints()
    posted_minor = np.zeros(ACCOUNTS, np.int64)
    for number in range(sys.maxsize):
        payers = rng.integers(ACCOUNTS, size=BATCH_SIZE, dtype="<u4")
        others = rng.integers(1, ACCOUNTS, size=BATCH_SIZE, dtype="<u4")
        transfers = TransferBatch(
            sender_id="bench",
            first_number=1,
            caller=None,
            currency="USD",
            account_ids=" ".join(f"user-{each}" for each in range(ACCOUNTS)),
            payers=payers.tobytes(),
            payees=((payers + others) % ACCOUNTS).tobytes(),
            amounts_minor=rng.integers(1, 10_000, size=BATCH_SIZE, dtype="<i8").tobytes(),
            transaction_ids=rng.bytes(8 * BATCH_SIZE).hex(),
            id_ends=np.arange(16, 16 * BATCH_SIZE + 1, 16, dtype="<u4").tobytes(),
        )
        decided = DecidedBatch(
            1, 1 + number * BATCH_SIZE, b"", 1, BATCH_INTERVAL_MS * number, transfers, Outcomes()
        )
        group = DecidedRows(decided, np.arange(ACCOUNTS), posted_minor, fingerprints)
        posted_minor = posted_minor + group.local_changes()
        yield group


def write(files: PartitionStore, batches: Iterator[DecidedRows], transfers: int) -> float:
    """Append transfers to a store and return the CPU time per transfer in µs."""
    used_s = 0.0
    for _ in range(transfers // BATCH_SIZE // SEGMENT_BATCHES):
        groups = list(islice(batches, SEGMENT_BATCHES))
        began = process_time()
        store(files, groups, STATE)
        files.merge()
        used_s += process_time() - began
    store(files, [], STATE)  # deletes the compacted files
    return used_s / transfers * 1e6


def measure(folder: Path, transfers: int, storing_us: float) -> Statements:
    """Measure a reader's startup time and lookup latency on these files."""
    began = process_time()
    files = PartitionStore(folder)
    files.load()
    start_s = process_time() - began
    history, rng = History(Memtable(), files), Random(2)  # noqa: S311  # chooses accounts

    def page() -> None:
        list(history.entries_before(rng.randrange(ACCOUNTS), rng.randrange(transfers), PAGE + 1))

    def balance() -> None:
        at_ms = rng.randrange(transfers // BATCH_SIZE * BATCH_INTERVAL_MS)
        history.posted_at(rng.randrange(ACCOUNTS), history.sequence_at(at_ms, transfers))

    return Statements(
        transfers=transfers,
        start_s=start_s,
        storing_us=storing_us,
        memory_bytes=files.memory_bytes / transfers,
        page_ms=percentiles(page),
        balance_ms=percentiles(balance),
    )


def percentiles(lookup: Callable[[], None]) -> tuple[float, float]:
    """Return the median and 99th percentile of a lookup's latency in milliseconds."""
    times = []
    for _ in range(LOOKUPS):
        began = perf_counter()
        lookup()
        times.append((perf_counter() - began) * 1e3)
    steps = quantiles(times, n=100)
    return steps[49], steps[98]


if __name__ == "__main__":
    sys.exit(main())
