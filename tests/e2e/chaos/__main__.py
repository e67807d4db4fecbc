"""`make chaos`: run the everyday mix on a cluster with a continuous backup, under random faults.

It reports bad seconds as `make availability` defines them, each process's memory, and the backup's
lag. During each fault, further clients use all commit protocols, abandon transfers and race for
holds; their responses must fit one order. At the end, the books must be exact, the servers'
journals identical, a rebuilt read model must agree, and the cluster and its backup must verify.
Some faults begin while another host is down, and the wallet must recover without that host.
With the default load and faults, the bad seconds must stay within tests/e2e/bounds.py.
A failed step is reported at once and fails the run, but the run continues.

`--faults control` adds the same clients, but no fault. It fails if that load stalls the wallet.
"""

import argparse
import asyncio
import json
import os
import re
import resource
import secrets
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle
from pathlib import Path
from random import Random
from statistics import quantiles
from subprocess import TimeoutExpired
from tempfile import TemporaryDirectory
from typing import Final

import aiohttp

from tests.e2e import bounds
from tests.e2e.availability.host_faults import FAULTS as HOST_FAULTS
from tests.e2e.availability.host_faults import ON_REQUEST, WITHOUT_QUORUM
from tests.e2e.availability.hosts import HOSTS, new_disk
from tests.e2e.availability.schedule import AFTER_S
from tests.e2e.chaos.backed_up import BackedUpHosts
from tests.e2e.chaos.machine import (
    CONTROL_BAD_SECONDS_MAX,
    MachineState,
    machine_table,
    watch_machine,
)
from tests.e2e.chaos.mix import Mix
from tests.e2e.chaos.report import Episode, Sample, exceeded_bounds, fault_table, memory_table
from tests.e2e.clients.audit import check_load, check_order
from tests.e2e.clients.costs import terminal
from tests.e2e.clients.load import Load, PacedBank, connected, loaded
from tests.e2e.cluster import gateway, missing_for_docker
from tests.e2e.faults import KINDS, RUN_S_MAX, Fault, inflict, random_pair, together
from tests.e2e.journals import assert_all_whole_and_equal
from tests.s3.seaweed import running_seaweed
from tests.system.bank import ACCOUNTS, open_accounts
from tests.system.market import TRADERS

CONTROL: Final = "control"
FAULTS: Final = (
    *(name for name in HOST_FAULTS if name not in {CONTROL, *ON_REQUEST}),
    "kill-backup",
    "pause-backup",
    "pause-bucket",
    "roll-all",
    "random-pair",
)
MAY_OVERLAP: Final = frozenset(
    {
        "kill-services",
        "pause-services",
        "kill-nats",
        "power-loss",
        "stall-disk",
        "slow-disk",
        "starve-nats",
        "stall-all-disks",
        "kill-backup",
        "pause-backup",
        "pause-bucket",
    }
)
"""Every other injection of these begins while another host is down. The rest need all hosts."""
MAY_STOP_WALLET: Final = WITHOUT_QUORUM | {"packet-loss", "slow-disk", "starve-nats", "random-pair"}
"""With four partitions, every second of these may be bad, even if no other host is down."""
FIRST_FAULT: Final = "kill-nats"
"""Every run begins with the hardest overlap: the quorum is lost, and must form without a host."""
MINUTES: Final = 60
SAMPLE_S: Final = 10.0
CHECK_S_MAX: Final = 1_200.0
"""Hang guard."""
_LAG: Final = re.compile(r"^ewallet_backup_lag_seconds (.+)$", re.MULTILINE)
_STORED: Final = {
    "writers' snapshots": re.compile(r"^\S*writer-.* written in ", re.MULTILINE),
    "readers' flushes": re.compile(r"^\S*reader-.* written in ", re.MULTILINE),
    "published snapshots": re.compile(r"snapshot at sequence \d+ published"),
    "truncations": re.compile(r"its journal is archived up to"),
}
"""Log lines that show whether the run included this work."""


class Run:
    """A run with its clients, and what it has seen so far."""

    def __init__(
        self, hosts: BackedUpHosts, session: aiohttp.ClientSession, arguments: argparse.Namespace
    ) -> None:
        self._hosts = hosts
        self._session = session
        self._arguments = arguments
        self._is_control = arguments.faults == [CONTROL]
        self._rng = Random(arguments.seed)
        self._mix = Mix(hosts.url, session, arguments.seed)
        self._books = PacedBank(hosts.url, pause_s=1.0)
        self._began_s = time.monotonic()
        self._logged_unix_s = 0.0
        self._episodes: list[Episode] = []
        self._samples: list[Sample] = []
        self._machine: dict[int, MachineState] = {}
        self._stored = Counter[str]()
        self._verdicts: list[str] = []
        self._overlaps = cycle((True, False))
        self.failures: list[str] = []

    @property
    def _now_s(self) -> float:
        return time.monotonic() - self._began_s

    def _say(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')} {self._now_s:5.0f} s  {text}", flush=True)

    def _append(self, suffix: str, text: str) -> None:
        with self._arguments.report.with_suffix(suffix).open("a") as file:
            file.write(f"{text}\n")

    def _record(self, **members: object) -> None:
        self._append(".jsonl", json.dumps({"at_s": round(self._now_s, 1), **members}))

    @contextmanager
    def _step(self, name: str) -> Iterator[None]:
        """Report a failure in the block, and continue after it."""
        try:
            yield
        except Exception:  # noqa: BLE001  # the rest of a long run is still worth having
            self.failures.append(name)
            self._say(f"FAILED: {name}\n{traceback.format_exc()[-5_000:]}")
            self._record(failed=name, error=traceback.format_exc())

    async def go(self) -> None:
        """Run the mix and the faults until the time is up, then check everything."""
        await open_accounts(self._hosts.url, [*ACCOUNTS, *TRADERS])
        await self._mix.open_accounts()
        await asyncio.sleep(AFTER_S)
        self._began_s = time.monotonic()
        self._record(began_unix_s=time.time(), arguments=str(self._arguments))
        mix = asyncio.create_task(self._mix.run(self._began_s, self._arguments.rate))
        sampler = asyncio.create_task(self._sample_forever())
        watcher = asyncio.create_task(watch_machine(self._began_s, self._machine))
        try:
            await self._inject_faults()
            self._mix.is_over = True
            with self._step("the mix"):
                await asyncio.wait_for(mix, RUN_S_MAX)
            sampler.cancel()
            self._record(bad_seconds=self._mix.bad_seconds)
            self._write_report()
            await self._check_all()
        finally:
            mix.cancel()
            watcher.cancel()
            sampler.cancel()
            print(self._write_report(), flush=True)

    # --- faults ---

    async def _inject_faults(self) -> None:
        """Begin a fault in the middle of each interval. None repeats before all have occurred."""
        ends_s = 60 * self._arguments.minutes
        due_s = self._arguments.every / 2
        faults = self._rng.sample(self._arguments.faults, len(self._arguments.faults))
        faults.sort(key=lambda fault: fault != FIRST_FAULT)
        for fault in cycle(faults):
            if max(due_s, self._now_s) >= ends_s:
                break
            await asyncio.sleep(due_s - self._now_s)
            await self._keep_logs()  # a fault may replace containers, and their logs with them
            await self._run_episode(fault)
            due_s += self._arguments.every
        await asyncio.sleep(ends_s - self._now_s)

    async def _run_episode(self, fault: str) -> None:
        episode = Episode(fault, self._now_s, may_stop_wallet=fault in MAY_STOP_WALLET)
        self._episodes.append(episode)
        failure_count = len(self.failures)
        with self._step(fault):
            async with (
                asyncio.timeout(self._arguments.seconds + 2 * RUN_S_MAX),
                loaded(self._books, self._session, fault) as load,
            ):
                episode.began_s = self._now_s
                await self._inject(episode, load)
                await asyncio.to_thread(self._hosts.await_ready)
                await asyncio.sleep(AFTER_S)
        if len(self.failures) > failure_count:
            with self._step(f"healing after {fault}"):
                await asyncio.to_thread(self._hosts.heal)
        episode.ended_s = self._now_s
        bad = sorted(filter(episode.covers, self._mix.bad_seconds))
        self._say(f"{episode.fault} is over: {len(bad)} bad seconds {bad}")
        self._record(**vars(episode))
        with self._step(f"the audit after {fault}"):
            await asyncio.wait_for(check_load(self._session, self._books), RUN_S_MAX)
            await asyncio.to_thread(self._hosts.check_no_hidden_failure)
            assert self._books.cost.lost == 0, self._books.cost
        self._write_report()

    async def _inject(self, episode: Episode, load: Load) -> None:
        """Inject a fault, add its victims to its name, and return once it has ended."""
        fault = episode.fault
        host = self._rng.choice(HOSTS[:2])  # the third has only a NATS server
        pair = random_pair(self._rng)
        if fault == "random-pair":
            episode.fault = together(pair)
        elif fault in HOST_FAULTS and fault not in (CONTROL, "roll-nats", "stall-all-disks"):
            episode.fault = f"{fault} on host {host}"
        with ExitStack() as outage:
            if fault in MAY_OVERLAP and next(self._overlaps):
                other = self._rng.choice([each for each in HOSTS if each != host])
                episode.fault += f", while host {other} is down"
                episode.may_stop_wallet = True
                self._say(f"host {other} loses power")
                await asyncio.to_thread(outage.enter_context, self._hosts.powered_off(other))
                await load.settle()
            self._say(f"{episode.fault} begins")
            await self._hold_fault(fault, host, pair)
            await load.settle()
            await self._mix.await_service()
            await asyncio.to_thread(outage.close)

    async def _hold_fault(self, fault: str, host: int, pair: Sequence[Fault]) -> None:
        hosts = self._hosts
        lasting_s = self._arguments.seconds
        match fault:
            case "kill-backup":
                await asyncio.to_thread(hosts.stop_hard, "backup")
                await asyncio.sleep(lasting_s)
                await asyncio.to_thread(hosts.start, "backup")
            case "pause-backup":
                await asyncio.to_thread(KINDS["pause"], hosts, "backup", lasting_s)
            case "pause-bucket":
                with hosts.s3.paused():
                    await asyncio.sleep(lasting_s)
            case "roll-all":
                await asyncio.to_thread(hosts.replace)
            case "random-pair":
                await inflict(pair, hosts, self._rng)
            case _:
                await asyncio.to_thread(HOST_FAULTS[fault], hosts, host, lasting_s)

    # --- samples ---

    async def _sample_forever(self) -> None:
        recorded: dict[int, float] = {}
        while True:
            with self._step("a sample"):
                sample = await self._sample()
                self._samples.append(sample)
                bad = dict(self._mix.bad_seconds.items() - recorded.items())
                recorded |= bad
                finished = self._mix.finished.total()
                self._record(**sample._asdict(), finished=finished, bad_seconds=bad)
                self._say(
                    f"{finished} requests, {len(recorded)} bad seconds,"
                    f" {len(self._mix.wrong)} wrong responses, backup lag {sample.lag_s} s,"
                    f" {sum(each.rss_mib for each in sample.processes):.0f} MiB"
                    f" in {len(sample.processes)} processes"
                )
            await asyncio.sleep(SAMPLE_S - self._now_s % SAMPLE_S)

    async def _sample(self) -> Sample:
        """Return what can be sampled. During a fault, a container may be missing or silent."""
        at_s = self._now_s
        processes = []
        lag_s = None
        with suppress(AssertionError, KeyError, TimeoutExpired, aiohttp.ClientError, TimeoutError):
            processes = await asyncio.to_thread(self._hosts.processes)
            url = await asyncio.to_thread(self._hosts.backup_url)
            async with asyncio.timeout(2), self._session.get(f"{url}/metrics") as response:
                for value in _LAG.findall(await response.text()):
                    lag_s = round(float(value), 1)
        return Sample(at_s, processes, lag_s)

    async def _keep_logs(self) -> None:
        with self._step("keeping the logs"):
            now_unix_s = time.time()
            logs = await asyncio.to_thread(self._hosts.logs_since, self._logged_unix_s)
            self._logged_unix_s = now_unix_s
            self._append(".log", logs)
            self._stored.update({name: len(line.findall(logs)) for name, line in _STORED.items()})

    # --- the end ---

    async def _check_all(self) -> None:
        hosts = self._hosts
        hosts.patience = 5  # these commands read the whole history
        checks: dict[str, Callable[[], Awaitable[str | None]]] = {
            "no wrong response": self._check_responses,
            "every hold expired": self._mix.check_holds,
            "exact books": self._mix.check_books,
            "one order": lambda: check_order(self._session, self._books),
            "identical journals": lambda: asyncio.to_thread(assert_all_whole_and_equal, hosts),
            "verify": lambda: asyncio.to_thread(hosts.run_in, "writer-1", "ewallet", "verify"),
            "verify --backup": lambda: asyncio.to_thread(hosts.verify_backup),
            "a rebuilt reader agrees": self._check_rebuilt_reader,
            "no quarantine or crash": lambda: asyncio.to_thread(hosts.check_no_hidden_failure),
        }
        if self._is_control:
            checks["no stall without a fault"] = self._check_control
        elif self._has_bounds():
            checks["bad seconds within their bounds"] = self._check_bad_seconds
        await self._keep_logs()
        for name, check in checks.items():
            with self._step(name):
                output = await asyncio.wait_for(check(), CHECK_S_MAX)
                self._verdicts.append(name)
                self._say(f"passed: {name}\n{output or ''}".strip())
                self._record(passed=name, output=output)
        await self._keep_logs()

    async def _check_responses(self) -> None:
        assert not self._mix.wrong, "\n".join(self._mix.wrong[:20])

    def _has_bounds(self) -> bool:
        """Return whether this run is no harder than the one from which the bounds are derived."""
        arguments = self._arguments
        return bool(
            arguments.rate <= bounds.SOAK_RATE
            and arguments.seconds <= bounds.FAULT_S
            and arguments.minutes <= MINUTES
        )

    async def _check_bad_seconds(self) -> None:
        excessive = list(exceeded_bounds(self._episodes, self._mix.bad_seconds))
        assert not excessive, "\n".join(excessive)

    async def _check_control(self) -> None:
        assert len(self._mix.bad_seconds) <= CONTROL_BAD_SECONDS_MAX, (
            "The wallet stalled, or this machine can't carry the load. The report shows the"
            " machine's state in each bad second. If it had no idle time, halve --rate."
        )

    async def _check_rebuilt_reader(self) -> None:
        before = dict(self._books.history.statements)
        await asyncio.to_thread(self._hosts.read_journals_again, "reader-1")
        await check_order(self._session, self._books)
        assert self._books.history.statements == before, "the journals hold what was shown"
        await self._mix.check_books()

    def _write_report(self) -> str:
        mix = self._mix
        arguments = self._arguments
        percentiles_s = quantiles([0, 0, *mix.waits_s], n=100)
        lines = [
            (
                f"Seed {arguments.seed}, {arguments.rate} requests a second,"
                f" EWALLET_SNAPSHOT_EVENTS={arguments.snapshot_events}."
            ),
            (
                f"{mix.finished.total()} requests {dict(mix.finished)}: {len(mix.bad_seconds)} bad"
                f" seconds, median {percentiles_s[49]:.3f} s, p99 {percentiles_s[98]:.3f} s."
            ),
            f"The logs show at least {dict(self._stored)}.",
            "",
            *fault_table(self._episodes, mix.bad_seconds, self._samples, self._machine),
            "",
            *memory_table(self._samples),
            "",
            "The further clients:",
            "",
            *(f"    {line}" for line in terminal(self._books.costs)),
            "",
            f"Passed: {', '.join(self._verdicts) or 'nothing yet'}.",
            f"Failed: {', '.join(self.failures) or 'nothing'}.\n",
        ]
        if mix.bad_seconds and self._is_control:
            lines += [*machine_table(mix.bad_seconds, self._machine), ""]
        text = "\n".join(lines)
        self._arguments.report.write_text(text)
        return text


async def soak(hosts: BackedUpHosts, arguments: argparse.Namespace) -> bool:
    """Return whether every step succeeded."""
    async with connected() as session:
        run = Run(hosts, session, arguments)
        await run.go()
    return not run.failures


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make chaos", description=__doc__)
    add = parser.add_argument
    add("--minutes", type=float, default=MINUTES)
    add("--rate", type=int, default=bounds.SOAK_RATE, help="requests of the mix per second")
    add("--every", type=float, default=300, help="seconds from one fault to the next")
    add("--seconds", type=float, default=bounds.FAULT_S, help="how long a fault is held")
    add("--faults", nargs="+", choices=(CONTROL, *FAULTS), default=FAULTS)
    add("--seed", type=int, default=secrets.randbelow(10**6))
    add("--snapshot-events", type=int, default=4_000, help="far below the wallet's default")
    add(
        "--report",
        type=Path,
        default=Path("chaos-report.md"),
        help="raw samples go to a .jsonl file beside it, and the services' logs to a .log file",
    )
    return parser.parse_args()


def main() -> None:
    arguments = _arguments()
    if lack := missing_for_docker():
        sys.exit(f"This runs on docker compose, and {lack}.")
    if os.geteuid():
        sys.exit("This needs root, for loop devices and for firewall rules in its containers.")
    print(f"Seed {arguments.seed}, {arguments.minutes:g} minutes.", flush=True)
    for suffix in (".jsonl", ".log"):
        arguments.report.with_suffix(suffix).write_text("")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # each request that waits
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # to clean up
    with ExitStack() as undo:
        folder = undo.enter_context(TemporaryDirectory(dir="/var/tmp"))
        s3 = undo.enter_context(running_seaweed(Path(folder), gateway()))
        disks = {host: undo.enter_context(new_disk()) for host in HOSTS}
        hosts = BackedUpHosts(disks, s3, arguments.snapshot_events)
        hosts.build()
        undo.callback(hosts.down, forget=True)
        hosts.up()
        has_passed = asyncio.run(soak(hosts, arguments))
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    main()
