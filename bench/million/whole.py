"""`python -m bench.million.whole [GROUPS]`: run a whole wallet, on a machine that has the cores.

It has one NATS server and a named backup, and a partition, a proxy and a copier for each group.
Allow four cores for each group, and 2 GB of disk for each million transfers. It gets Arrow requests
of 200,000 for BENCH_SECONDS. Exits with 0 if every transfer completed and every balance was right.
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path
from typing import Final

from bench.million.group import SECRET
from bench.reports.comparison import table
from bench.reports.million import Plan
from bench.reports.sharding import COSTS_HEAD, cost_row
from bench.rig.costs import Cost, Meter, Workload
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import wallet
from bench.settings import BenchError, Settings, read_settings

_CORES_PER_GROUP: Final = 4
_GROUPS_PER_GENERATOR: Final = 2
_PLAN: Final = Plan()
_ACCOUNTS_PER_GROUP: Final = _PLAN.accounts // _PLAN.groups


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    fitting = max(len(os.sched_getaffinity(0)) // _CORES_PER_GROUP, 1)
    parser.add_argument("groups", type=int, nargs="?", default=fitting, help="here: %(default)s")
    groups = parser.parse_args().groups
    exit_on_signals()
    try:
        settings = read_settings(
            default=Settings(seconds=30, accounts=groups * _ACCOUNTS_PER_GROUP)
        )
        with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as folder:
            cost = _measure(Path(folder), groups, settings)
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    print(f"Transfers a second, and CPU µs for each:\n{table(COSTS_HEAD, [cost_row(cost)])}")
    return 0


def _measure(folder: Path, groups: int, settings: Settings) -> Cost:
    (folder / "backup").mkdir()
    (folder / "secret").write_text(SECRET)
    variables = {
        "EWALLET_ARROW_TRANSFERS": str(_PLAN.rows),
        "EWALLET_BACKUP": str(folder / "backup"),
        "EWALLET_BACKUP_SECRET_FILE": str(folder / "secret"),
        "EWALLET_GROUPS": str(groups),
        "EWALLET_PROXIES": str(groups),
    }
    with wallet(folder, groups, program=None, **variables) as running:
        generators = max(groups // _GROUPS_PER_GENERATOR, 1)
        meter = Meter(
            running, folder, settings, generators, awaits_backup=True, batch_transfers=_PLAN.rows
        )
        return meter.measure(f"{groups} groups", Workload.BATCHES)


if __name__ == "__main__":
    sys.exit(main())
