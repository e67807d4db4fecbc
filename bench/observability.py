"""`python -m bench.observability`: measure what metrics and traces add to the CPU per transfer.

Each round starts every wallet once, in rotating order, and loads it with single requests over 256
connections and with both kinds of batches. The observed wallet is scraped every second, and exports
1 % of its requests to a collector in this process. Overhead is the median, over the rounds, of the
ratio between two wallets' CPU time in all their servers.
"""

import argparse
import statistics
import sys
import tempfile
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final
from urllib.request import ProxyHandler, build_opener

from bench.loads import accounts
from bench.loads.workloads import ARROW_CONNECTIONS, ARROW_ITEMS, BATCH_CONNECTIONS, BATCH_ITEMS
from bench.loads.wrk import LoadResult, run_batches, run_wrk
from bench.rig.processes import Running
from bench.rig.signals import exit_on_signals
from bench.rig.usage import usage_when_idle
from bench.rig.wallet import wallet
from bench.settings import BenchError, Settings, read_settings

DEFAULTS: Final = Settings(seconds=4, warmup_seconds=1, rounds=5, transfers=1_000_000)
SCRAPE_EVERY_S: Final = 1.0
OBSERVED: Final = "observed"

Start = Callable[[Path], AbstractContextManager[Running]]


@contextmanager
def observed_wallet(folder: Path, partitions: int) -> Iterator[Running]:
    """Run a wallet that is scraped and traced. Raise BenchError if either did not happen."""
    seen, stop = Counter[str](), threading.Event()

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            seen["span bytes"] += len(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response_only(200)
            self.end_headers()

    def scrape(url: str) -> None:
        while not stop.wait(SCRAPE_EVERY_S):
            with build_opener(ProxyHandler({})).open(f"{url}/metrics", timeout=30) as response:
                seen["metric bytes"] += len(response.read())

    with ThreadingHTTPServer(("127.0.0.1", 0), Collector) as server, ThreadPoolExecutor(2) as pool:
        pool.submit(server.serve_forever)
        try:
            with wallet(
                folder,
                partitions,
                OTEL_EXPORTER_OTLP_ENDPOINT=f"http://127.0.0.1:{server.server_port}",
                OTEL_TRACES_SAMPLER_ARG="0.01",
            ) as running:
                scraping = pool.submit(scrape, running.base_url)
                yield running
                stop.set()
                scraping.result()
        finally:
            stop.set()
            server.shutdown()
    if not (seen["span bytes"] and seen["metric bytes"]):
        raise BenchError(f"The wallet was not observed: {dict(seen)}")


def measure(start: Start, settings: Settings, seed: int) -> dict[str, float]:
    """Return the CPU time of all servers per transfer in µs, by load."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name,
        start(Path(name)) as running,
    ):
        url, path = running.base_url, Path(name, "accounts.txt")
        ids = accounts.account_ids(settings.accounts)
        accounts.open_accounts(url, ids)
        accounts.write_accounts(path, [ids])
        wrk = partial(run_wrk, url, path, seconds=settings.seconds)
        wrk(["transfer"], connections=64, seconds=settings.warmup_seconds)
        loads: dict[str, tuple[Callable[[], LoadResult], int]] = {
            "singles": (partial(wrk, ["transfer"], connections=256), 1),
            "JSON batches": (
                partial(wrk, ["batch"], connections=BATCH_CONNECTIONS),
                BATCH_ITEMS,
            ),
            "Arrow batches": (
                partial(
                    run_batches,
                    url,
                    path,
                    seed=seed,
                    items=ARROW_ITEMS,
                    connections=ARROW_CONNECTIONS,
                    seconds=settings.seconds,
                    transfers=settings.transfers,
                ),
                ARROW_ITEMS,
            ),
        }
        costs_us, before = {}, usage_when_idle(running)
        for title, (load, items) in loads.items():
            result = load()
            result.require_success(title)
            after = usage_when_idle(running)
            costs_us[title] = sum((after - before).cpu_us.values()) / (result.requests * items)
            before = after
        accounts.check_sum_is_zero(url, ids)
        return costs_us


def compare(starts: dict[str, Start], settings: Settings) -> None:
    """Measure the wallets in interleaved rounds, and print a Markdown table."""
    costs_us: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(
        lambda: defaultdict(list)
    )
    names = [*starts]
    for number in range(settings.rounds):
        first = number % len(names)
        for name in names[first:] + names[:first]:
            measured = measure(starts[name], settings, seed=number + 1)
            print(
                f"round {number + 1}, {name}:",
                *(f"{us:.2f}" for us in measured.values()),
                file=sys.stderr,
            )
            for load, cost_us in measured.items():
                costs_us[load][name].append(cost_us)
    print("| load | compared with | its CPU µs/transfer | observed | overhead | range |")
    print("|---|---|---|---|---|---|")
    for load, by_name in costs_us.items():
        observed = by_name.pop(OBSERVED)
        for name, base in by_name.items():
            added = [ours / theirs - 1 for ours, theirs in zip(observed, base, strict=True)]
            print(
                f"| {load} | {name} | {statistics.median(base):.2f}"
                f" | {statistics.median(observed):.2f} | {statistics.median(added):+.1%}"
                f" | {min(added):+.1%} to {max(added):+.1%} |"
            )


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="Configure it with environment variables: see bench/README.md.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--baseline", type=Path, help="another checkout's `ewallet` program to compare with too"
    )
    baseline = parser.parse_args().baseline
    exit_on_signals()
    try:
        settings = read_settings(default=DEFAULTS)
        partitions = max(settings.partitions, default=1)
        starts: dict[str, Start] = {
            "plain": partial(wallet, partitions=partitions),
            OBSERVED: partial(observed_wallet, partitions=partitions),
        }
        if baseline:
            starts["baseline"] = lambda folder: wallet(folder, partitions, baseline)
        compare(starts, settings)
    except BenchError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
