"""`python -m bench.past`: measure a wallet with a history of millions of transfers.

Creates three wallets and adds synthetic transaction ids to their writers' idempotency stores, as if
they had processed 1, 10 and 100 million transfers. Each wallet is started several times to measure
startup time and throughput. Set BENCH_PAST to use other sizes. Needs 4 GB of disk.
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
from bench.reports.comparison import table
from bench.reports.past import PAST_HEAD, Trial, medians, past_row
from bench.reports.results import write_document
from bench.rig import machine
from bench.rig.cpu import resident_bytes, used_us
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import pids_of, wallet
from bench.settings import BenchError, Settings, read_settings, take_no_arguments
from infra.storage.partition_store import PartitionStore, history_folder
from infra.storage.sorted_runs import Records
from writer.core.accounts.idempotency import RECORD_BYTES

DEFAULTS: Final = Settings(connections=(64,))
PAST: Final = "1000000,10000000,100000000"
IDS_PER_FLUSH: Final = 1_000_000
"""Number of synthetic ids added per flush."""


def main() -> int:
    """Create and measure the wallets, and return the exit status."""
    take_no_arguments(__doc__)
    exit_on_signals()
    try:
        require_wrk()
        run(read_settings(default=DEFAULTS), past_sizes(os.environ.get("BENCH_PAST", PAST)))
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def past_sizes(text: str) -> list[int]:
    """Parse the history sizes in BENCH_PAST."""
    try:
        return [int(number) for number in text.replace(",", " ").split()]
    except ValueError as error:
        raise BenchError(
            f"BENCH_PAST={text!r} must be a comma-separated list: 1000,2000"
        ) from error


def run(settings: Settings, sizes: Sequence[int]) -> None:
    """Measure, print the table and write the JSON file."""
    ids = accounts.account_ids(settings.accounts)
    trials: list[Trial] = []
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
                trials.append(run_trial(folder, size, settings))
    summaries = medians(trials)
    print(f"\n{table(PAST_HEAD, map(past_row, summaries))}")
    described = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    path = write_document(
        "past",
        "bench.past",
        settings,
        described | {"versions": versions},
        summaries=[asdict(each) for each in summaries],
        trials=[asdict(each) for each in trials],
    )
    print(f"\nWritten to {path}")


def make_wallet(folder: Path, ids: list[str], old_transfers: int) -> dict[str, str]:
    """Create a wallet with accounts and a synthetic history. Return its servers' versions."""
    folder.mkdir()
    with wallet(folder, partitions=1, EWALLET_SNAPSHOT_EVENTS="1") as running:
        accounts.open_accounts(running.base_url, ids)
    history = PartitionStore(history_folder(folder / "data", 0, "writer"))
    blocks = list(history.load() or ())
    if not blocks:
        raise BenchError("the writer wrote no snapshot")
    for _ in range(old_transfers // IDS_PER_FLUSH):
        history.store(random_records(IDS_PER_FLUSH), blocks)
        history.merge()
    history.store(random_records(0), blocks)
    return dict(running.versions)


def random_records(count: int) -> Records:
    """Return `count` synthetic idempotency records."""
    return np.frombuffer(os.urandom(count * RECORD_BYTES), np.uint8).reshape(-1, RECORD_BYTES)


def run_trial(folder: Path, old_transfers: int, settings: Settings) -> Trial:
    """Start a wallet, load it, and stop it."""
    began = perf_counter()
    with wallet(folder, partitions=1) as running:
        start_s = perf_counter() - began
        (writer,) = pids_of("writer", running.root_pids[0])
        before_us = used_us(writer)
        result = run_wrk(
            running.base_url,
            folder.parent / "accounts",
            ["transfer"],
            connections=settings.connections[0],
            seconds=settings.seconds,
        )
        result.require_success(f"after {old_transfers:,} transfers")
        return Trial(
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
