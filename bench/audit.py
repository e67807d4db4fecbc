"""`python -m bench.audit`: measure `ewallet replay` and `ewallet verify` against the wallet.

For each number of partitions, a fresh wallet takes Arrow batches, is backed up and is stopped. Both
commands then read the backup on one core. Their throughput is compared with the wallet's in the
same run; it includes the start of the process. Memory per transfer is the peak resident size beyond
that for a backup with the same accounts and no transfers. Exits with 0 if both commands succeeded.
"""

import os
import subprocess
import sys
import tempfile
from dataclasses import asdict, dataclass
from pathlib import Path
from time import perf_counter
from typing import Final

from bench.loads import accounts
from bench.loads.wrk import run_batches
from bench.reports.comparison import table
from bench.reports.results import write_document
from bench.rig import machine
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import wallet
from bench.settings import BenchError, Settings, read_settings, take_no_arguments

DEFAULTS: Final = Settings(rounds=1, partitions=(1, 4), transfers=10_000_000)
BATCH_TRANSFERS: Final = 100_000
RATIOS_MIN: Final = {"replay": 2.0, "verify": 0.5}
"""The targets, in multiples of the wallet's throughput."""
HEAD: Final = (
    *("partitions", "command", "transfers/s", "the wallet's", "ratio", "target"),
    *("peak MB", "bytes/transfer"),
)


@dataclass(frozen=True)
class Trial:
    """One command on one backup."""

    partitions: int
    command: str
    per_second: float
    wallet_per_second: float
    peak_bytes: int
    bytes_per_transfer: float

    def row(self) -> list[str]:
        """Return its cells under HEAD."""
        return [
            str(self.partitions),
            self.command,
            f"{self.per_second:,.0f}",
            f"{self.wallet_per_second:,.0f}",
            f"{self.per_second / self.wallet_per_second:.1f}",
            f"{RATIOS_MIN[self.command]:.1f}",
            f"{self.peak_bytes / 1e6:.0f}",
            f"{self.bytes_per_transfer:.1f}",
        ]


def main() -> int:
    take_no_arguments(__doc__)
    exit_on_signals()
    try:
        settings = read_settings(default=DEFAULTS)
        trials = [
            trial
            for _ in range(settings.rounds)
            for partitions in settings.partitions
            for trial in measure(partitions, settings)
        ]
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    print(f"\n{table(HEAD, map(Trial.row, trials))}")
    described = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    measured = [asdict(each) for each in trials]
    path = write_document("audit", "bench.audit", settings, described, trials=measured)
    print(f"\nWritten to {path}")
    return 0


def measure(partitions: int, settings: Settings) -> list[Trial]:
    """Load a wallet, and run both commands on its backup."""
    print(f"{partitions} partitions", flush=True)
    ids = accounts.account_ids(settings.accounts)
    items = min(BATCH_TRANSFERS, settings.transfers or BATCH_TRANSFERS)
    with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name:
        folder = Path(name)
        empty, full = folder / "empty.backup", folder / "full.backup"
        accounts.write_accounts(folder / "accounts", [ids])
        with wallet(folder, partitions) as running:
            accounts.open_accounts(running.base_url, ids)
            run_ewallet("backup", empty, "--data-dir", folder / "data")
            load = run_batches(
                running.base_url,
                folder / "accounts",
                seed=1,
                items=items,
                connections=4,
                seconds=settings.seconds,
                transfers=settings.transfers,
            )
            load.require_success("batches")
            run_ewallet("backup", full, "--data-dir", folder / "data")
        count, trials = load.requests * items, []
        for command in RATIOS_MIN:
            _, base_bytes = run_ewallet(command, "--backup", empty)
            seconds, peak_bytes = run_ewallet(command, "--backup", full)
            rates = count / seconds, count / load.seconds
            memory = peak_bytes, (peak_bytes - base_bytes) / count
            trials.append(Trial(partitions, command, *rates, *memory))
    return trials


def run_ewallet(*arguments: str | Path) -> tuple[float, int]:
    """Run a command on one core. Return its seconds, and its peak resident size in bytes."""
    began = perf_counter()
    command = [Path(sys.executable).with_name("ewallet"), *arguments]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as child:
        os.sched_setaffinity(child.pid, {min(os.sched_getaffinity(0))})
        errors = child.stderr.read().decode(errors="replace") if child.stderr else ""
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode:
        raise BenchError(f"`ewallet {arguments[0]}` exited with {child.returncode}:\n{errors}")
    return perf_counter() - began, usage.ru_maxrss * 1_024


if __name__ == "__main__":
    sys.exit(main())
