"""`python -m bench.clients REVISION`: compare the clients with those of an earlier git revision.

One application process keeps BENCH_CONNECTIONS calls of `transfer` in progress, with asyncio, with
threads, or in TypeScript. Both clients have `coalesce` turned on, so the revision must be 2.0 or
later. They use this checkout's wallet, in slices that alternate in random order. The gain is the
mean ratio of paired slices, with its standard error.

TypeScript needs Node, and the packages that `make typescript` installs.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import sqrt
from pathlib import Path
from statistics import fmean, stdev
from typing import Final, NamedTuple

from bench.loads import accounts
from bench.reports.comparison import table
from bench.rig.cpu import group_times
from bench.rig.processes import Running
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import wallet, wallet_name
from bench.settings import BenchError, Settings, read_settings

DEFAULTS: Final = Settings(
    seconds=1, rounds=5, accounts=2_000, connections=(1, 16, 64, 512), partitions=(1, 4)
)
MODES: Final = ("asyncio", "threads", "typescript")
REPOSITORY: Final = Path(__file__).parents[1]
PROGRAM: Final = REPOSITORY / "bench" / "loads" / "client_calls"
NODE_MODULES: Final = REPOSITORY / "clients" / "typescript" / "node_modules"
HEAD: Final = ("client", "calls", "before /s", "now /s", "gain", "client CPU µs", "wallet CPU µs")

Application = subprocess.Popen[str]


class Slice(NamedTuple):
    """One measured load. CPU times are per transfer."""

    per_s: float
    client_us: float
    wallet_us: float


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("revision", help="such as a release's tag")
    parser.add_argument("modes", nargs="*", default=MODES, help=f"default: {' '.join(MODES)}")
    given = parser.parse_args()
    if not set(given.modes) <= set(MODES):
        parser.error(f"the modes are {', '.join(MODES)}")
    exit_on_signals()
    try:
        settings = read_settings(default=DEFAULTS)
        with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name:
            folder = Path(name)
            checkouts = (_extract_clients(given.revision, folder), REPOSITORY)
            if "typescript" in given.modes:
                for checkout in checkouts:
                    _run(NODE_MODULES / ".bin" / "tsc", "-p", checkout / "clients" / "typescript")
            for partitions in settings.partitions:
                _compare(folder, partitions, checkouts, given.modes, settings)
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _run(*command: str | Path) -> None:
    try:
        subprocess.run(command, cwd=REPOSITORY, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise BenchError(f"{error}\nSee `--help` for what this needs.") from error


def _extract_clients(revision: str, folder: Path) -> Path:
    """Return a checkout that has only the clients of a revision."""
    archive = folder / "clients.tar"
    _run("git", "archive", "--output", archive, revision, "clients")
    _run("tar", "-xf", archive, "-C", folder)
    (folder / "clients" / "typescript" / "node_modules").symlink_to(NODE_MODULES)
    return folder


def _compare(
    parent: Path, partitions: int, checkouts: Sequence[Path], modes: list[str], settings: Settings
) -> None:
    folder = parent / f"wallet-{partitions}"
    folder.mkdir()
    account_ids = accounts.account_ids(settings.accounts)
    accounts_path = folder / "accounts.txt"
    accounts.write_accounts(accounts_path, [account_ids])
    rows = []
    with wallet(folder, partitions) as running:
        accounts.open_accounts(running.base_url, account_ids)
        arguments = (running.base_url, accounts.CURRENCY, str(accounts_path))
        for mode in modes:
            with (
                _application(checkouts[0], mode, arguments) as before,
                _application(checkouts[1], mode, arguments) as now,
            ):
                for calls in settings.connections:
                    slices = _alternate([before, now], running, calls, settings)
                    rows.append([mode, str(calls), *_cells(slices[before], slices[now])])
        accounts.check_sum_is_zero(running.base_url, account_ids)
    print(f"\n{wallet_name(partitions)}\n{table(HEAD, rows)}", flush=True)


@contextmanager
def _application(checkout: Path, mode: str, arguments: Sequence[str]) -> Iterator[Application]:
    clients = checkout / "clients"
    command = [sys.executable, f"{PROGRAM}.py", mode]
    if mode == "typescript":
        command = ["node", f"{PROGRAM}.mjs", str(clients / "typescript" / "dist" / "index.js")]
    with subprocess.Popen(
        [*command, *arguments],
        env=os.environ | {"PYTHONPATH": str(clients / "python" / "src"), "PYTHONSAFEPATH": "1"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as application:
        yield application


def _alternate(
    applications: list[Application], running: Running, calls: int, settings: Settings
) -> dict[Application, list[Slice]]:
    slices: dict[Application, list[Slice]] = {each: [] for each in applications}
    for _ in range(1 + settings.rounds):
        random.shuffle(applications)
        for each in applications:
            slices[each].append(_measure(each, running, calls, settings.seconds))
    return {each: measured[1:] for each, measured in slices.items()}  # the first one warms up


def _measure(application: Application, running: Running, calls: int, seconds: int) -> Slice:
    started_us = sum(group_times(running.root_pids, running.label).values())
    print(calls, seconds, file=application.stdin, flush=True)
    line = application.stdout.readline() if application.stdout else ""
    if not line:
        raise BenchError("the application failed: see its error above")
    count, elapsed_s, cpu_s = map(float, line.split())
    wallet_us = sum(group_times(running.root_pids, running.label).values()) - started_us
    return Slice(count / elapsed_s, 1e6 * cpu_s / count, wallet_us / count)


def _cells(before: list[Slice], now: list[Slice]) -> list[str]:
    gains = [new.per_s / old.per_s for old, new in zip(before, now, strict=True)]
    error = f" ± {stdev(gains) / sqrt(len(gains)):.2f}" if len(gains) > 1 else ""
    old = Slice(*map(fmean, zip(*before, strict=True)))
    new = Slice(*map(fmean, zip(*now, strict=True)))
    return [
        f"{old.per_s:,.0f}",
        f"{new.per_s:,.0f}",
        f"{fmean(gains):.2f}{error}",
        f"{old.client_us:,.0f} → {new.client_us:,.0f}",
        f"{old.wallet_us:,.0f} → {new.wallet_us:,.0f}",
    ]


if __name__ == "__main__":
    sys.exit(main())
