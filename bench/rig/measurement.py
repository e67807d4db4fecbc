"""Measure one system: start it, open accounts, give them a history, load it, and stop it."""

import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from bench.loads import accounts
from bench.loads.workloads import ARROW_CONNECTIONS, ARROW_ITEMS, WORKLOADS, Workload
from bench.loads.wrk import LoadResult, run_batches, run_wrk
from bench.rig.cpu import group_times, machine_busy_us
from bench.rig.monitor import settle
from bench.rig.processes import Running
from bench.rig.segments import Segments
from bench.settings import Settings


@dataclass(frozen=True)
class Subject:
    """A system that can be started on an empty folder, and the workloads to run against it."""

    name: str
    start: Callable[[Path], AbstractContextManager[Running]]
    workloads: Sequence[Workload]
    partitions: int = 1
    """If above 1, payers and payees are chosen by partition instead of among all accounts."""
    crosses: bool = False
    """Whether they are then from different partitions or from the same one."""


@dataclass(frozen=True)
class Measurement:
    """The result of one load. Its unit is a request, or a transfer if the requests are batches."""

    subject: str
    workload: str
    compared_with: str
    round: int
    per_second: float
    p50_ms: float
    p99_ms: float
    cpu_us: dict[str, float]
    """By group of processes. "load" is the load generator, and "elsewhere" is what the machine
    spent on anything else: the kernel's own threads, and whatever disturbed the run.
    """


def measure(
    subject: Subject, settings: Settings, round_number: int, versions: dict[str, str]
) -> list[Measurement]:
    """Start the subject in a fresh folder, run its workloads in order, and stop it.

    Adds its servers' versions to `versions`. Raises BenchError if any request failed or the
    balances don't sum to zero afterwards.
    """
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as name,
        subject.start(Path(name)) as running,
        # Beside the subject's folder, which may belong to another user by now.
        tempfile.NamedTemporaryFile("w", suffix=".txt", dir=settings.folder) as file,
    ):
        versions.update(running.versions)
        url, headers = running.base_url, running.headers
        ids = accounts.account_ids(settings.accounts)
        accounts.open_accounts(url, ids, headers)
        accounts.write_accounts(Path(file.name), accounts.by_partition(ids, subject.partitions))
        loads = _Loads(running, Path(file.name), subject, settings, round_number)
        loads.warm_up()
        if any("history" in workload.requests for workload in subject.workloads):
            accounts.write_all(url, accounts.history(ids), headers)
        measured = [loads.measure(workload) for workload in subject.workloads]
        accounts.check_sum_is_zero(url, ids, headers)
        return measured


class _Loads:
    """Runs loads against one running subject."""

    def __init__(
        self, running: Running, path: Path, subject: Subject, settings: Settings, round_number: int
    ) -> None:
        self._running = running
        self._path = path
        self._subject = subject
        self._settings = settings
        self._round = round_number
        self._seeds = count(1)
        self._is_wallet = bool(running.monitor_url)
        self._segments = Segments(running)
        self._arrow_per_second = 0.0

    def warm_up(self) -> None:
        """Send transfers and balance reads, without measuring them."""
        if seconds := self._settings.warmup_seconds:
            warm_up = Workload("warm-up", "warm-up", ("transfer", "balance"))
            self._requests(warm_up, seconds).require_success(f"{self._subject.name}, warm-up")

    def measure(self, workload: Workload) -> Measurement:
        """Bring the subject into the state that the workload needs, and measure the workload."""
        if workload.is_beside_arrow and not self._arrow_per_second:
            self.measure(WORKLOADS["arrow"])
        if self._is_wallet:
            settle(self._running.monitor_url)  # the previous load left requests in progress
            if workload.is_flushed:
                self._segments.flush()
        print(f"  {workload.name} (under process {self._running.root_pids[0]})", flush=True)
        if workload.requests:
            return self._measured(workload)[0]
        ids = self._path.read_text().split()
        before = self._balances(len(ids))
        measurement, result = self._measured(workload)
        accounts.check_books(ids, before, self._balances(len(ids)), result.moved_minor)
        self._arrow_per_second = measurement.per_second
        return measurement

    def _balances(self, number: int) -> list[int]:
        """Return the balances of the load's accounts, which sort before the filler accounts."""
        return accounts.list_balances(self._running.base_url, self._running.headers)[:number]

    def _measured(self, workload: Workload) -> tuple[Measurement, LoadResult]:
        before = group_times(self._running.root_pids, self._running.label)
        busy_before_us = machine_busy_us()
        results = self._load(workload)
        busy_us = machine_busy_us() - busy_before_us
        after = group_times(self._running.root_pids, self._running.label)
        for each in results:
            each.require_success(f"{self._subject.name}, {workload.name}")
        result = results[0]
        measurement = Measurement(
            subject=self._subject.name,
            workload=workload.name,
            compared_with=workload.compared_with,
            round=self._round,
            per_second=round(result.per_second * workload.items, 1),
            p50_ms=result.p50_us / 1000,
            p99_ms=result.p99_us / 1000,
            cpu_us=cpu_per_unit(
                before,
                after,
                busy_us=busy_us,
                wrk_cpu_us=sum(each.wrk_cpu_us for each in results),
                units=result.requests * workload.items
                + sum(each.requests * ARROW_ITEMS for each in results[1:]),
            ),
        )
        return measurement, result

    def _load(self, workload: Workload) -> list[LoadResult]:
        """Return the workload's result, followed by that of the batches beside it, if any."""
        if not workload.requests:
            return [self._arrow(transfers=self._settings.transfers)]
        if not workload.is_beside_arrow:
            return [self._requests(workload, self._settings.seconds)]
        with ThreadPoolExecutor(1) as beside:
            batches = beside.submit(self._arrow, per_second=self._arrow_per_second / 2)
            return [self._requests(workload, self._settings.seconds), batches.result()]

    def _requests(self, workload: Workload, seconds: int) -> LoadResult:
        return run_wrk(
            self._running.base_url,
            self._path,
            workload.requests,
            connections=workload.connections,
            seconds=seconds,
            headers=self._running.headers,
            crosses=self._subject.crosses,
        )

    def _arrow(self, *, transfers: int = 0, per_second: float = 0) -> LoadResult:
        return run_batches(
            self._running.base_url,
            self._path,
            seed=next(self._seeds),
            items=ARROW_ITEMS,
            connections=ARROW_CONNECTIONS,
            seconds=self._settings.seconds,
            transfers=transfers,
            per_second=per_second,
            headers=self._running.headers,
        )


def cpu_per_unit(
    before: dict[str, int],
    after: dict[str, int],
    *,
    busy_us: int,
    wrk_cpu_us: int,
    units: int,
) -> dict[str, float]:
    """Return each group's CPU time per request or transfer of a load, in microseconds."""
    used_us = {group: time_us - before.get(group, 0) for group, time_us in after.items()}
    used_us["load"] = wrk_cpu_us
    used_us["elsewhere"] = max(0, busy_us - sum(used_us.values()))
    return {group: round(time / max(1, units), 1) for group, time in used_us.items()}
