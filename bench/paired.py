"""`python -m bench.paired`: the gain of single requests over another release, with its error.

Both embedded wallets run at once, each with its release's defaults and one partition. The load
alternates between them in slices of BENCH_SECONDS, in random order, so the machine's drift hits
both sides of a pair. BENCH_ROUNDS is the number of pairs. The gain is the geometric mean of their
ratios, with its standard error. That error doesn't cover differences between two starts.
"""

import argparse
import random
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import geometric_mean
from typing import Final

from bench.document import markdown
from bench.loads import accounts
from bench.loads.workloads import WORKLOADS, Workload
from bench.loads.wrk import require_wrk, run_wrk
from bench.reports.estimates import ratio_text
from bench.rig.processes import Running
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import PROGRAM, wallet
from bench.settings import BenchError, Settings, read_settings

DEFAULTS: Final = Settings(seconds=1, rounds=20, accounts=2_000)
NAMES: Final = ("mix-alone", "mix-8", "mix", "balance", "transfer")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("baseline", type=Path, help="another checkout's `ewallet` program")
    parser.add_argument("--workloads", nargs="+", choices=NAMES, default=NAMES)
    given = parser.parse_args()
    exit_on_signals()
    try:
        require_wrk()
        _run(read_settings(default=DEFAULTS), given.baseline, given.workloads)
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _run(settings: Settings, baseline: Path, names: Sequence[str]) -> None:
    ids = accounts.account_ids(settings.accounts)
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as parent,
        ExitStack() as stack,
    ):
        path = Path(parent, "accounts.txt")
        accounts.write_accounts(path, [ids])
        wallets = []
        for name, program in (("before", baseline), ("now", PROGRAM)):
            folder = Path(parent, name)
            folder.mkdir()
            running = stack.enter_context(wallet(folder, 1, program, PYTHONPATH=""))
            accounts.open_accounts(running.base_url, ids)
            accounts.write_all(running.base_url, accounts.history(ids))
            wallets.append(running)
        rows = []
        for name in names:
            print(name, flush=True)
            before, now = _alternate(wallets, path, WORKLOADS[name], settings)
            rates = [f"{geometric_mean(each):,.0f}" for each in (before, now)]
            rows.append([name, *rates, ratio_text(before, now)])
        for running in wallets:
            accounts.check_sum_is_zero(running.base_url, ids)
    print(f"\n{markdown(('per second', 'baseline', 'this release', 'ratio'), rows)}")


def _alternate(
    wallets: Sequence[Running], path: Path, workload: Workload, settings: Settings
) -> list[list[float]]:
    """Return each wallet's requests per second, slice by slice."""
    rates: dict[str, list[float]] = {each.base_url: [] for each in wallets}
    for _ in range(1 + settings.rounds):
        for url in random.sample(list(rates), len(rates)):
            result = run_wrk(
                url,
                path,
                workload.requests,
                connections=workload.connections,
                seconds=settings.seconds,
            )
            result.require_success(workload.name)
            rates[url].append(result.per_second)
    return [each[1:] for each in rates.values()]  # the first slice warms up


if __name__ == "__main__":
    sys.exit(main())
