"""`python -m bench.past`: measure a wallet after a million transfers and more.

The program makes three wallets, and adds made-up transaction ids to their writers' files. They then
look as if they had made a million, ten million and a hundred million transfers. It starts each of
them several times, and measures how long that takes and how many transfers a second it then makes.
BENCH_PAST names other numbers of transfers. This needs 4 GB of disk.
"""

import os
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from time import perf_counter
from typing import Final

import numpy as np

from bench.loads import accounts
from bench.loads.wrk import require_wrk, run_wrk
from bench.reports.past import PAST_HEAD, Life, medians, past_row
from bench.reports.results import write_document
from bench.reports.transfers import table
from bench.rig import machine
from bench.rig.cpu import resident_bytes, used_us
from bench.rig.leaving import leave_on_signals
from bench.rig.wallet import pids_of, wallet
from bench.settings import BenchError, Settings, read_settings, take_no_arguments
from infra.storage.ids import Records
from infra.storage.partition_store import PartitionStore, history_folder
from writer.core.idempotency import RECORD_BYTES

DEFAULTS: Final = Settings(connections=(64,))
PAST: Final = "1000000,10000000,100000000"
AT_ONCE: Final = 1_000_000
"""Made-up ids that are added at a time."""


def main() -> int:
    """Make the wallets, measure them in turn, and return the exit status."""
    take_no_arguments(__doc__)
    leave_on_signals()
    try:
        require_wrk()
        run(read_settings(default=DEFAULTS), past_sizes(os.environ.get("BENCH_PAST", PAST)))
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def past_sizes(text: str) -> list[int]:
    """Read the numbers of old transfers."""
    try:
        return [int(number) for number in text.replace(",", " ").split()]
    except ValueError as error:
        raise BenchError(f"BENCH_PAST={text!r} must be numbers with commas: 1000,2000") from error


def run(settings: Settings, sizes: Sequence[int]) -> None:
    """Measure, print the table and write the JSON file."""
    ids = accounts.account_ids(settings.accounts)
    lives: list[Life] = []
    versions: dict[str, str] = {}
    with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name:
        folders = {size: Path(name) / str(size) for size in sizes}
        accounts.write_accounts(Path(name) / "accounts", [ids])
        for size, folder in folders.items():
            print(f"a wallet with {size:,} transfers", flush=True)
            versions = make_wallet(folder, ids, size)
        for number in range(1, settings.rounds + 1):
            for size, folder in folders.items():
                print(f"round {number} of {settings.rounds}: {size:,}", flush=True)
                lives.append(live(folder, size, number, settings))
    summaries = medians(lives)
    print(f"\n{table(PAST_HEAD, map(past_row, summaries))}")
    described = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    path = write_document(
        "past",
        "bench.past",
        settings,
        described | {"versions": versions},
        summaries=[asdict(each) for each in summaries],
        lives=[asdict(each) for each in lives],
    )
    print(f"\nWritten to {path}")


def make_wallet(folder: Path, ids: list[str], old_transfers: int) -> dict[str, str]:
    """Make a wallet with accounts, and add made-up ids to its writer's files.

    Return the versions of its servers.
    """
    folder.mkdir()
    with wallet(folder, partitions=1, EWALLET_SNAPSHOT_EVENTS="1") as running:
        accounts.open_accounts(running.base_url, ids)
    history = PartitionStore(history_folder(folder / "data", 0, "writer"))
    blocks = list(history.load() or ())
    if not blocks:
        raise BenchError("the writer has left no snapshot")
    for _ in range(old_transfers // AT_ONCE):
        history.store(random_records(AT_ONCE), blocks)
        history.merge()
    history.store(random_records(0), blocks)
    return dict(running.versions)


def random_records(count: int) -> Records:
    """Return made-up records of old transfers."""
    return np.frombuffer(os.urandom(count * RECORD_BYTES), np.uint8).reshape(-1, RECORD_BYTES)


def live(folder: Path, old_transfers: int, number: int, settings: Settings) -> Life:
    """Start a wallet, load it, and stop it."""
    began = perf_counter()
    with wallet(folder, partitions=1) as running:
        start_s = perf_counter() - began
        (writer,) = pids_of("writer", running.root_pids[0])
        before_us = used_us(writer)
        result = run_wrk(
            running.base_url,
            folder.parent / "accounts",
            run=f"round-{number}",
            seed=number,
            connections=settings.connections[0],
            seconds=settings.seconds,
        )
        if result.faults or not result.requests:
            raise BenchError(f"{result.faults} transfers failed: {result.first_rejection!r}")
        return Life(
            old_transfers=old_transfers,
            start_s=start_s,
            transfers_per_second=result.per_second,
            writer_us=(used_us(writer) - before_us) / result.requests,
            writer_mb=resident_bytes(writer) / 1e6,
            snapshot_mb=snapshot_mb(folder),
        )


def snapshot_mb(folder: Path) -> float:
    snapshot = history_folder(folder / "data", 0, "writer") / "snapshot"
    return snapshot.stat().st_size / 1e6


if __name__ == "__main__":
    sys.exit(main())
