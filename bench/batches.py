"""`python -m bench.batches PROGRAM`: compare Arrow batches with those of another release.

Both wallets keep running, with one partition, two proxies and the default backup. In each round
they get the same load, one after the other, and they take turns to go first. So the machine's drift
cancels out. CPU time runs on until flushes, compactions and the backup have finished.

A ratio is this checkout's figure to the baseline's: the geometric mean of the rounds, with its
standard error. The balances are checked after every load.
"""

import argparse
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Final

from bench.reports.comparison import table
from bench.reports.results import write_document
from bench.reports.sharding import paired_cells
from bench.rig import machine
from bench.rig.costs import Cost, Meter, Workload
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import PROGRAM, wallet
from bench.settings import BenchError, Settings, read_settings

DEFAULTS: Final = Settings(warmup_seconds=0, rounds=12, transfers=500_000)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("baseline", type=Path, help="another checkout's `ewallet`, with pyarrow")
    baseline = parser.parse_args().baseline.absolute()
    exit_on_signals()
    try:
        settings = read_settings(default=DEFAULTS)
        description = machine.describe(settings.folder or Path(tempfile.gettempdir()))
        costs = _measure([baseline, PROGRAM], settings)
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    print(table(*paired_cells(costs)))
    summaries = [asdict(each) for each in costs]
    path = write_document(
        "batches", "bench.batches", settings, description, summaries=summaries, has_loads=False
    )
    print(f"\nWritten to {path}")
    return 0


def _measure(programs: list[Path], settings: Settings) -> list[Cost]:
    """Return each round's costs in the order of `programs`. A case is named after its release."""
    releases = [
        subprocess.check_output([each, "--version"], text=True).split()[-1] for each in programs
    ]
    with ExitStack() as stack:
        meters = []
        for program in programs:
            temporary = tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder)
            folder = Path(stack.enter_context(temporary))
            running = stack.enter_context(wallet(folder, 1, program, EWALLET_PROXIES="2"))
            meters.append(Meter(running, folder, settings, awaits_backup=True))
            meters[-1].measure("warm-up", Workload.BATCHES)
        costs = []
        for number in range(settings.rounds):
            print(f"round {number + 1} of {settings.rounds}", flush=True)
            order = (1, 0) if number % 2 else (0, 1)
            pair = {each: meters[each].measure(releases[each], Workload.BATCHES) for each in order}
            costs += [pair[0], pair[1]]
        return costs


if __name__ == "__main__":
    sys.exit(main())
