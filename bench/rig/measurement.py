"""Measure one system: start it, open accounts, warm up, load it, and stop it."""

import tempfile
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.loads import accounts
from bench.loads.wrk import LoadResult, run_batches, run_wrk
from bench.rig.cpu import group_times, machine_busy_us
from bench.rig.monitor import settle
from bench.rig.processes import Running
from bench.settings import Settings

WARMUP_CONNECTIONS = 64
BATCH_CONNECTIONS = 8
BATCH_ITEMS = 1_000
"""Transfers per JSON batch."""
ARROW_CONNECTIONS = 2
"""The limit for a client with an API key."""
ARROW_ITEMS = 20_000
"""Transfers per Arrow batch."""
MIXED_CONNECTIONS = 8
"""Connections that send single requests during a batch load."""
MIXED_RUNS = 3
"""Mixed loads per round. There are several because their latency varies widely."""


@dataclass(frozen=True)
class Subject:
    """A system that can be started on an empty folder, and how its accounts are partitioned."""

    name: str
    partitions: int
    start: Callable[[Path], AbstractContextManager[Running]]
    batches: Collection[str] = ("JSON", "Arrow")
    """The batch formats to benchmark."""
    crosses: bool | None = None
    """True if every transfer is cross-partition, False if none is. By default, payers and payees
    are random among all accounts.
    """


@dataclass(frozen=True)
class Measurement:
    """The result of one load. CPU time is in microseconds per transfer, by group of processes.

    "load" is the load generator; "elsewhere" is what the machine spent on anything else: the
    kernel's own threads, and whatever disturbed the run.
    """

    subject: str
    connections: int
    round: int
    transfers_per_second: float
    p50_ms: float
    p99_ms: float
    cpu_us_per_transfer: dict[str, float]
    items: int = 1
    """Number of transfers in a request."""
    beside_per_second: float = 0.0
    """Transfers per second of the concurrent batch load."""


def measure(
    subject: Subject, settings: Settings, round_number: int, versions: dict[str, str]
) -> list[Measurement]:
    """Start the subject in a fresh folder, load it, and stop it.

    Adds its servers' versions to `versions`. Raises BenchError if any transfer did not complete or
    the balances don't sum to zero afterwards.
    """
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name,
        subject.start(Path(name)) as running,
    ):
        versions.update(running.versions)
        ids = accounts.account_ids(settings.accounts)
        accounts.open_accounts(running.base_url, ids, running.headers)
        groups = accounts.by_partition(ids, 1 if subject.crosses is None else subject.partitions)
        # Beside the subject's folder, which may belong to another user by now.
        with tempfile.NamedTemporaryFile("w", suffix=".txt", dir=settings.folder) as file:
            path = Path(file.name)
            accounts.write_accounts(path, groups)
            loads = _Loads(running, path, subject, round_number)
            loads.run("warm", WARMUP_CONNECTIONS, settings.warmup_seconds)
            measured = [
                loads.run(f"c{connections}", connections, settings.seconds)
                for connections in settings.connections
            ]
            if "JSON" in subject.batches:
                measured.append(loads.run("json", BATCH_CONNECTIONS, settings.seconds, BATCH_ITEMS))
            if "Arrow" in subject.batches:
                measured += loads.run_arrow(settings.seconds, settings.transfers)
        accounts.check_sum_is_zero(running.base_url, ids, running.headers)
        return measured


class _Loads:
    """Runs loads against one running subject, each with its own transaction ids."""

    def __init__(self, running: Running, path: Path, subject: Subject, round_number: int) -> None:
        self._running = running
        self._path = path
        self._subject = subject
        self._round = round_number

    def run(self, name: str, connections: int, seconds: int, items: int = 1) -> Measurement:
        """Run a load of single requests or JSON batches."""

        def load() -> list[tuple[LoadResult, int]]:
            result = run_wrk(
                self._running.base_url,
                self._path,
                run=name,
                seed=self._round * 1000 + connections,
                connections=connections,
                seconds=seconds,
                headers=self._running.headers,
                items=items,
                crosses=bool(self._subject.crosses),
            )
            return [(result, items)]

        return self._measure(self._subject.name, connections, load)

    def run_arrow(self, seconds: int, transfers: int) -> list[Measurement]:
        """Run Arrow batches alone, then several times at half that rate with single requests."""
        name = self._subject.name
        settle(self._running.monitor_url)  # the previous load left transfers in progress
        url, headers = self._running.base_url, self._running.headers
        before = accounts.list_balances(url, headers)
        results: list[tuple[LoadResult, int]] = []

        def load() -> list[tuple[LoadResult, int]]:
            results.append(self._batches(seconds, transfers))
            return results

        alone = self._measure(name, ARROW_CONNECTIONS, load)
        ids, after = self._path.read_text().split(), accounts.list_balances(url, headers)
        accounts.check_books(ids, before, after, results[0][0].moved_minor)
        half = alone.transfers_per_second / 2
        mixed = [
            self._measure(
                f"{name}, beside batches",
                MIXED_CONNECTIONS,
                partial(self._mixed, seconds, index, per_second=half),
            )
            for index in range(1, MIXED_RUNS + 1)
        ]
        return [alone, *mixed]

    def _mixed(self, seconds: int, index: int, per_second: float) -> list[tuple[LoadResult, int]]:
        with ThreadPoolExecutor(1) as beside:
            batches = beside.submit(self._batches, seconds, index=index, per_second=per_second)
            single = run_wrk(
                self._running.base_url,
                self._path,
                run=f"mixed{index}",
                seed=self._round,
                connections=MIXED_CONNECTIONS,
                seconds=seconds,
                headers=self._running.headers,
            )
            return [(single, 1), batches.result()]

    def _batches(
        self, seconds: int, transfers: int = 0, *, index: int = 0, per_second: float = 0
    ) -> tuple[LoadResult, int]:
        result = run_batches(
            self._running.base_url,
            self._path,
            seed=(MIXED_RUNS + 1) * self._round + index,
            items=ARROW_ITEMS,
            connections=ARROW_CONNECTIONS,
            seconds=seconds,
            transfers=transfers,
            per_second=per_second,
            headers=self._running.headers,
        )
        return result, ARROW_ITEMS

    def _measure(
        self, subject: str, connections: int, load: Callable[[], list[tuple[LoadResult, int]]]
    ) -> Measurement:
        """Measure a load, which returns (result, transfers per request) pairs.

        The first result is the one reported. The others ran concurrently and share its CPU time.
        """
        before = group_times(self._running.root_pids, self._running.label)
        busy_before_us = machine_busy_us()
        results = load()
        busy_us = machine_busy_us() - busy_before_us
        after = group_times(self._running.root_pids, self._running.label)
        for result, _ in results:
            result.require_success(f"{subject}, {connections} connections")
        (result, items), *others = results
        return Measurement(
            subject=subject,
            connections=connections,
            round=self._round,
            transfers_per_second=round(result.per_second * items, 1),
            p50_ms=result.p50_us / 1000,
            p99_ms=result.p99_us / 1000,
            cpu_us_per_transfer=cpu_per_transfer(
                before,
                after,
                busy_us=busy_us,
                wrk_cpu_us=sum(result.wrk_cpu_us for result, _ in results),
                transfers=sum(result.requests * items for result, items in results),
            ),
            items=items,
            beside_per_second=sum(other.per_second * size for other, size in others),
        )


def cpu_per_transfer(
    before: dict[str, int],
    after: dict[str, int],
    *,
    busy_us: int,
    wrk_cpu_us: int,
    transfers: int,
) -> dict[str, float]:
    """Return each group's CPU time per transfer during a load, in microseconds."""
    used_us = {group: time_us - before.get(group, 0) for group, time_us in after.items()}
    used_us["load"] = wrk_cpu_us
    used_us["elsewhere"] = max(0, busy_us - sum(used_us.values()))
    return {group: round(time / max(1, transfers), 1) for group, time in used_us.items()}
