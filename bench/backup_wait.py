"""`python -m bench.backup_wait`: measure what it costs to wait for the backup.

Two wallets with a named backup run side by side, one of them with EWALLET_BACKUP_WAIT=0, and take
turns under short slices of the same load. Each has a mock of S3 that delays every request, and has
neither a slow tail nor a limit on bandwidth. Latencies are the slices' medians.

  lone, lone-4   one payment after another, on one partition and on four
  64, 256        payments on so many connections
  balance        one balance read after another, beside 200 payments a second
  hung           a payment whose upload the bucket never responds to
  bill-1, bill-10, bill-1000
                 a month's requests at so many evenly spaced payments a second, at the prices of
                 Amazon S3 Standard
  arrow          Arrow batches of 100,000 on four connections
  folder         like `lone`, with a folder as the backup

BENCH_PARTITIONS sets the partitions of all rows but the first two. Exits with 0 if every request
succeeded and the balances sum to zero, even if an aim is missed. Only a run of all rows with the
default delay writes a result file.
"""

import argparse
import secrets
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness import machine
from bench.harness.costs import BATCH_TRANSFERS
from bench.harness.running import Running
from bench.harness.signals import exit_on_signals
from bench.harness.slices import alternate
from bench.harness.usage import usage_when_idle
from bench.harness.wallet import wallet
from bench.loads import accounts
from bench.loads.schedule import TIMEOUT_MS, Schedule, run_schedule
from bench.loads.wrk import LoadResult, require_wrk, run_batches, run_wrk
from bench.reports.backup_wait import HEAD, Measure, Row, cells, monthly_dollars
from bench.reports.comparison import table
from bench.reports.results import write_document
from bench.settings import BenchError, Settings, read_settings
from ewallet_client import WalletClient
from rig.mock_bucket import MockBucket, RequestKind, mock_bucket
from rig.processes import RigError

DEFAULTS: Final = Settings(seconds=2, rounds=4, accounts=2_000)
_DELAY_MS: Final = 25.0
_PAYMENTS_PER_S_BESIDE_READS: Final = 200
_ARROW_CONNECTIONS: Final = 4
_BILL_S: Final = 10
"""The interval of a wallet's listings, so that a bill includes its share of them."""
_BILL_MAX: Final = 535
"""Dollars: 40 cuts a second, and the listings."""


@dataclass(frozen=True)
class Subject:
    """A running wallet with open accounts."""

    running: Running
    bucket: MockBucket
    ids: Sequence[str]
    accounts_file: Path


class Sample(NamedTuple):
    """The result of one slice."""

    figure: float
    payments: int
    requests: Counter[RequestKind]
    """To the bucket."""


type Load = Callable[[Subject, int], tuple[float, int]]
"""Runs for some seconds. Returns the row's figure, and how many payments' uploads to count."""


class Case(NamedTuple):
    """A row to measure."""

    title: str
    load: Load
    measure: Measure
    aim: float
    partitions: int | None = None
    """By default, that of the settings."""
    has_folder: bool = False


# --- the loads ---


def _wrk(subject: Subject, kind: str, connections: int, seconds: int) -> LoadResult:
    result = run_wrk(
        subject.running.base_url,
        subject.accounts_file,
        [kind],
        connections=connections,
        seconds=seconds,
        drains=True,
    )
    result.require_success(kind)
    return result


def _latency(connections: int, subject: Subject, seconds: int) -> tuple[float, int]:
    result = _wrk(subject, "transfer", connections, seconds)
    return result.p50_us / 1_000, result.requests


def _rate(connections: int, subject: Subject, seconds: int) -> tuple[float, int]:
    result = _wrk(subject, "transfer", connections, seconds)
    return result.per_second, result.requests


def _arrow_rate(subject: Subject, seconds: int) -> tuple[float, int]:
    result = run_batches(
        subject.running.base_url,
        subject.accounts_file,
        seed=secrets.randbits(48),
        items=BATCH_TRANSFERS,
        connections=_ARROW_CONNECTIONS,
        seconds=seconds,
        headers={"Prefer": "wait=60"},
    )
    result.require_success("Arrow batches")
    return BATCH_TRANSFERS * result.per_second, BATCH_TRANSFERS * result.requests


def _pay_steadily(subject: Subject, per_second: int, seconds: int) -> None:
    schedule = Schedule(per_second, per_second * seconds, may_give_up=False)
    latencies = run_schedule(subject.running.base_url, subject.ids, schedule, ["transfer"])
    if latencies.max_ms >= TIMEOUT_MS:
        raise BenchError(f"the wallet did not keep up with {per_second:,} payments a second")


def _balance_latency(subject: Subject, seconds: int) -> tuple[float, int]:
    with ThreadPoolExecutor(1) as pool:
        payments = pool.submit(_pay_steadily, subject, _PAYMENTS_PER_S_BESIDE_READS, seconds)
        result = _wrk(subject, "balance", 1, seconds)
        payments.result()
    return result.p50_us / 1_000, 0


def _hung_latency(subject: Subject, _seconds: int) -> tuple[float, int]:
    payer, payee, *_ = subject.ids
    with WalletClient(subject.running.base_url, timeout_s=60) as client:
        client.account(payer)  # opens the connection
        release = subject.bucket.hang_next_upload()
        began_s = time.monotonic()
        client.transfer(payer, payee, "1.00", accounts.CURRENCY, secrets.token_hex(16))
        latency_ms = 1_000 * (time.monotonic() - began_s)
    release.set_result(None)
    return latency_ms, 0


def _bill(per_second: int, subject: Subject, _seconds: int) -> tuple[float, int]:
    before = subject.bucket.counts()
    began_s = time.monotonic()
    _pay_steadily(subject, per_second, _BILL_S)
    time.sleep(max(began_s + _BILL_S - time.monotonic(), 0))
    requests = subject.bucket.counts() - before
    rates = {kind: count / _BILL_S for kind, count in requests.items()}
    return monthly_dollars(rates), per_second * _BILL_S


def _bill_case(per_second: int) -> Case:
    title = f"a month of {per_second:,} a second"
    return Case(title, partial(_bill, per_second), Measure.BILL, _BILL_MAX)


_LONE: Final = partial(_latency, 1)

CASES: Final = {
    "lone-4": Case("a lone payment, 4 partitions", _LONE, Measure.BEYOND_UPLOAD, 20, partitions=4),
    "lone": Case("a lone payment, 1 partition", _LONE, Measure.BEYOND_UPLOAD, 10, partitions=1),
    "64": Case("a payment, 64 connections", partial(_latency, 64), Measure.UPLOADS_WAITED, 2.2),
    "256": Case("payments, 256 connections", partial(_rate, 256), Measure.RATE_RATIO, 0.9),
    "balance": Case("a balance during writes", _balance_latency, Measure.UPLOADS_WAITED, 0.1),
    "hung": Case("a payment whose upload hangs", _hung_latency, Measure.LATENCY, 1_000),
    **{f"bill-{per_second}": _bill_case(per_second) for per_second in (1, 10, 1_000)},
    "arrow": Case("Arrow batches", _arrow_rate, Measure.RATE_RATIO, 0.8),
    "folder": Case("a lone payment, folder", _LONE, Measure.LATENCY_RATIO, 2, has_folder=True),
}
"""Neighbours share their wallets. The batches come last, because snapshots long outlast them."""


# --- running them ---


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("rows", nargs="*", choices=CASES, metavar="ROW", help="by default, all")
    parser.add_argument(
        "--delay-ms",
        type=float,
        default=_DELAY_MS,
        help="of each request to the bucket; 200 counts the round trips even on a busy machine",
    )
    options = parser.parse_args()
    if options.delay_ms <= 0:
        parser.error("--delay-ms must be positive")
    exit_on_signals()
    try:
        _run(read_settings(default=DEFAULTS), options.rows, options.delay_ms)
    except RigError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _run(settings: Settings, names: Sequence[str], delay_ms: float) -> None:
    require_wrk()
    if len(settings.partitions) != 1:
        raise BenchError("BENCH_PARTITIONS must be one number")
    description = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    cases = [case for name, case in CASES.items() if name in names or not names]
    rows: list[Row] = []
    for (partitions, has_folder), neighbours in groupby(
        cases, lambda case: (case.partitions or settings.partitions[0], case.has_folder)
    ):
        start = partial(_subject, settings, partitions, delay_ms, has_folder=has_folder)
        with start(waits=False) as without, start(waits=True) as waiting:
            rows += (_measure(settings, case, without, waiting) for case in neighbours)
    print(f"\nEach request to the bucket takes {delay_ms:g} ms.\n{table(HEAD, map(cells, rows))}")
    if not names and delay_ms == _DELAY_MS:
        summaries = [asdict(row) for row in rows]
        path = write_document(
            "backup-wait", "bench.backup_wait", settings, description, summaries=summaries
        )
        print(f"\nWritten to {path}")


@contextmanager
def _subject(
    settings: Settings, partitions: int, delay_ms: float, *, has_folder: bool, waits: bool
) -> Iterator[Subject]:
    """Run a wallet. At the end, raise BenchError unless its balances sum to zero."""
    ids = accounts.account_ids(settings.accounts)
    with ExitStack() as stack:
        temporary = tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder)
        folder = Path(stack.enter_context(temporary))
        bucket = stack.enter_context(mock_bucket(delay_ms / 1_000))
        (folder / "backup").mkdir()
        (folder / "secret").write_text(secrets.token_hex(16))
        variables = bucket.variables | {
            "EWALLET_BACKUP": str(folder / "backup") if has_folder else "s3://bench/backup",
            "EWALLET_BACKUP_SECRET_FILE": str(folder / "secret"),
            "EWALLET_BACKUP_WAIT": str(int(waits)),
        }
        running = stack.enter_context(wallet(folder, partitions, None, **variables))
        accounts.write_accounts(folder / "accounts.txt", [ids])
        accounts.open_in_batches(running.base_url, ids)
        yield Subject(running, bucket, ids, folder / "accounts.txt")
        usage_when_idle(running)
        accounts.check_books(ids, [0] * len(ids), accounts.list_balances(running.base_url), None)


def _measure(settings: Settings, case: Case, without: Subject, waiting: Subject) -> Row:
    print(f"{case.title} (the wallet that waits is {waiting.running.root_pids[0]})", flush=True)
    loads = [partial(_slice, case, each, settings.seconds) for each in (without, waiting)]
    if case.measure is Measure.BILL:  # a count, which needs neither a warm-up nor rounds
        samples_without, samples = ([load()] for load in loads)
    else:
        samples_without, samples = alternate(loads, settings.rounds)
    requests = sum((sample.requests for sample in samples), Counter[RequestKind]())
    payments = sum(sample.payments for sample in samples)
    counts_uploads = payments > 0 and not case.has_folder
    rates = {str(kind): count / _BILL_S for kind, count in requests.items()}
    return Row(
        case.title,
        case.measure,
        case.aim,
        upload_ms=1_000 * waiting.bucket.delay_s,
        without=[sample.figure for sample in samples_without],
        waiting=[sample.figure for sample in samples],
        uploads_per_payment=requests[RequestKind.PUT] / payments if counts_uploads else None,
        requests_per_s=rates if case.measure is Measure.BILL else None,
    )


def _slice(case: Case, subject: Subject, seconds: int) -> Sample:
    """Run a load, and then let the wallet finish its work, which the next slice must not feel."""
    before = subject.bucket.counts()
    figure, payments = case.load(subject, seconds)
    requests = subject.bucket.counts() - before
    usage_when_idle(subject.running, awaits_backup=case.load is _arrow_rate)
    return Sample(figure, payments, requests)


if __name__ == "__main__":
    sys.exit(main())
