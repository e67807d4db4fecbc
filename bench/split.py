"""`python -m bench.split`: measure the pause and the disk use of `ewallet split`.

Splits fresh wallets from 1 to 4 and from 4 to 8 partitions: one without transfers, one with batches
for each size in BENCH_PAST (here by default 1 and 10 million), and one with BENCH_SECONDS of single
transfers. The pause lasts from the signal that stops the old wallet until the new one has completed
a transfer and served a statement in every partition. Exits with 0 if every balance is right
afterwards. Needs 15 GB of free disk.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from threading import Event
from time import perf_counter
from typing import Final

from bench.loads import accounts
from bench.loads.wrk import require_wrk, run_batches, run_wrk
from bench.past import past_sizes
from bench.reports.comparison import table
from bench.reports.results import write_document
from bench.reports.split import CALIBRATION_HEAD, SPLIT_HEAD, Split, calibration_row, split_rows
from bench.rig import machine
from bench.rig.monitor import journal_sizes, settle
from bench.rig.signals import exit_on_signals
from bench.rig.usage import usage_when_idle
from bench.rig.wallet import PROGRAM, READY_SECONDS_MAX, wallet
from bench.settings import BenchError, Settings, read_settings, take_no_arguments
from ewallet.embedded.data_folder import DataFolder
from ewallet_client import WalletClient

DEFAULTS: Final = Settings(seconds=45, rounds=1, connections=(4,), partitions=(1, 4))
PAST: Final = "1000000,10000000"
BATCHES: Final = "in batches"
SINGLES: Final = "one by one"
BATCH_TRANSFERS: Final = 20_000
SAMPLE_SECONDS: Final = 0.2
_ESTIMATE: Final = re.compile(r"(?m)^pause +about (\d+ \w+)")


def main() -> int:
    """Run the benchmark, and return the exit status."""
    take_no_arguments(__doc__)
    exit_on_signals()
    try:
        require_wrk()
        run(read_settings(default=DEFAULTS), past_sizes(os.environ.get("BENCH_PAST", PAST)))
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def run(settings: Settings, sizes: Sequence[int]) -> None:
    """Measure, print the tables and write the JSON file."""
    described = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    loads = [("", 0), *((BATCHES, size) for size in sizes), (SINGLES, 0)]
    splits = []
    for partitions in settings.partitions:
        for workload, size in loads:
            with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name:
                split = measure(Path(name), partitions, workload, size, settings)
            print(f"{split.title}, {split.partitions}: {split.pause_s:.1f} s", flush=True)
            splits.append(split)
    print(f"\n{table(SPLIT_HEAD, split_rows(splits))}")
    print(f"\n{table(CALIBRATION_HEAD, map(calibration_row, splits))}")
    summaries = [asdict(each) for each in splits]
    path = write_document("split", "bench.split", settings, described, summaries=summaries)
    print(f"\nWritten to {path}")


def measure(folder: Path, partitions: int, workload: str, size: int, settings: Settings) -> Split:
    """Load a new wallet, split it, and start it again."""
    ids, data = accounts.account_ids(settings.accounts), folder / "data"
    new_partitions = 4 if partitions == 1 else 2 * partitions
    accounts.write_accounts(folder / "accounts", [ids])
    with wallet(folder, partitions) as old:
        accounts.open_accounts(old.base_url, ids)
        transfers = load(old.base_url, folder / "accounts", workload, size, settings)
        settle(old.monitor_url)
        usage_when_idle(old)
        balances = accounts.list_balances(old.base_url)
        journal_bytes, frames = journal_sizes(old.monitor_url)
        before_bytes, stopped_at = disk_bytes(data), perf_counter()
    with sampled_disk_bytes(data) as samples:
        estimate, command_s = run_split(data, new_partitions)
        with wallet(folder, new_partitions) as new:
            moved = use_every_partition(new.base_url, ids, new_partitions)
            pause_s = perf_counter() - stopped_at
            accounts.check_books(ids, balances, accounts.list_balances(new.base_url), moved)
            usage_when_idle(new)
    shutil.rmtree(DataFolder(data).before_split(partitions))
    return Split(
        workload=workload,
        transfers=transfers,
        old_partitions=partitions,
        new_partitions=new_partitions,
        journal_bytes=journal_bytes,
        frames=frames,
        estimate=estimate,
        command_s=command_s,
        pause_s=pause_s,
        disk_bytes=(before_bytes, max(samples), disk_bytes(data)),
    )


def load(url: str, ids: Path, workload: str, size: int, settings: Settings) -> int:
    """Send transfers between random accounts, and return their number."""
    if workload == BATCHES:
        items = min(BATCH_TRANSFERS, size)
        sent = run_batches(url, ids, seed=1, items=items, connections=2, seconds=0, transfers=size)
    elif workload == SINGLES:
        items, connections = 1, settings.connections[0]
        sent = run_wrk(url, ids, ["transfer"], connections=connections, seconds=settings.seconds)
    else:
        return 0
    sent.require_success(f"transfers {workload}")
    return sent.requests * items


def run_split(data: Path, partitions: int) -> tuple[str, float]:
    """Run `ewallet split`. Return the pause that it announced, and the seconds that it took."""
    began = perf_counter()
    command: list[str | Path] = [PROGRAM, "split", f"--partitions={partitions}", "--data-dir", data]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode or not (estimate := _ESTIMATE.search(ended.stderr)):
        raise BenchError(f"`ewallet split` exited with {ended.returncode}:\n{ended.stderr}")
    return estimate[1], perf_counter() - began


def use_every_partition(url: str, ids: list[str], partitions: int) -> list[int]:
    """Make a transfer in each partition and find it in a statement. Return what `ids` gained."""
    moved = dict.fromkeys(ids, 0)
    with WalletClient(url, timeout_s=READY_SECONDS_MAX) as client:
        for payer, payee, *_ in accounts.by_partition(ids, partitions):
            client.transfer(payer, payee, "0.01", accounts.CURRENCY, "after-the-split")
            if client.entries(payee)["entries"][0]["transaction_id"] != "after-the-split":
                raise BenchError(f"the statement of {payee} lacks its newest transfer")
            moved |= {payer: -1, payee: 1}
    return list(moved.values())


def disk_bytes(folder: Path) -> int:
    """Return the space that a folder's files take. A file with several hard links counts once."""
    blocks = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):  # deleted meanwhile
                status = Path(parent, name).stat()
                blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


@contextmanager
def sampled_disk_bytes(folder: Path) -> Iterator[list[int]]:
    """Yield a list to which a thread adds the folder's size every SAMPLE_SECONDS."""
    samples, ended = [disk_bytes(folder)], Event()

    def sample() -> None:
        while not ended.wait(SAMPLE_SECONDS):
            samples.append(disk_bytes(folder))

    with ThreadPoolExecutor(1) as thread:
        sampling = thread.submit(sample)
        try:
            yield samples
        finally:
            ended.set()
        sampling.result()


if __name__ == "__main__":
    sys.exit(main())
