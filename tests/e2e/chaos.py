"""`make chaos`: inject one fault after another into a loaded cluster, and report their cost.

The run kills, pauses, isolates and restarts each service, alone and in random pairs. It does the
same to the NATS server that leads most journals, fills one server's disk, and replaces everything.
After each fault it compares every transfer's record with the responses to its client. At the end,
all responses must fit one order, the servers' journals must be complete and identical, and a
rebuilt read model must agree. Any loss or contradiction fails the run.
"""

import argparse
import asyncio
import secrets
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import chain, zip_longest
from pathlib import Path
from random import Random

import aiohttp

from tests.e2e.clients.audit import check_order
from tests.e2e.clients.costs import Cost, markdown, terminal
from tests.e2e.clients.load import PacedBank, connected
from tests.e2e.clients.order import stale_reads
from tests.e2e.cluster import ROLLING_RESTART, SERVICES, SMALL_DISK, Cluster, missing_for_docker
from tests.e2e.faults import (
    KINDS,
    LEADING,
    Fault,
    cost_of,
    cost_of_full_disk,
    cost_of_replacing,
    random_pair,
    together,
)
from tests.e2e.journals import assert_all_whole_and_equal
from tests.e2e.logs import is_unexplained, keep_logs
from tests.system.bank import open_accounts

LEADER = "nats leader"
"""Stands for the NATS server that leads most journals when the fault begins."""
PAUSE_S = 0.15
"""Between a client's transfers: so that a run's statements can be read at its end."""
HEALED_S_USUAL = 90.0
"""Fault and recovery usually take less. The logs of a longer one are kept."""

Planned = tuple[Fault, ...]


def plan(rng: Random) -> list[Planned]:
    """Return every fault of every service in random order, with random pairs between them."""
    leading = [(Fault(kind, LEADER),) for kind in KINDS]
    alone = [(Fault(kind, service),) for kind in KINDS for service in SERVICES]
    rng.shuffle(alone)
    pairs = [random_pair(rng) for _ in alone[::3]]
    # One pair after every three: a run that is cut short has had some of both.
    mixed = zip_longest(alone[0::3], alone[1::3], alone[2::3], pairs)
    return [*leading, *(each for each in chain.from_iterable(mixed) if each is not None)]


class Run:
    """A run with its clients, its costs so far and its end."""

    def __init__(
        self, cluster: Cluster, session: aiohttp.ClientSession, arguments: argparse.Namespace
    ) -> None:
        self._cluster = cluster
        self._session = session
        self._rng = Random(arguments.seed)
        self._ends_s = time.monotonic() + 60 * arguments.minutes
        self._report: Path = arguments.report
        self.books = PacedBank(cluster.url, pause_s=PAUSE_S)

    async def go(self) -> None:
        """Inject faults until the time is up. Raise AssertionError if anything is lost or wrong."""
        start = (self._cluster, self._session, self.books)
        for services in ROLLING_RESTART:
            replace = partial(cost_of_replacing, services, *start)
            await self._look_at(f"{', '.join(services)} replaced", replace)
        await self._look_at(f"full disk under {SMALL_DISK}", partial(cost_of_full_disk, *start))
        planned = plan(self._rng)
        for done, faults in enumerate(planned):
            if time.monotonic() > self._ends_s:
                print(f"The time is over: {len(planned) - done} of {len(planned)} were left out.")
                break
            named = self._named(faults)
            happen = partial(cost_of, named, *start, self._rng)
            await self._look_at(together(named), happen)
        await self._check_all()

    def _named(self, faults: Planned) -> Planned:
        return tuple(
            Fault(fault.kind + LEADING, self._cluster.nats_leader())
            if fault.service == LEADER
            else fault
            for fault in faults
        )

    async def _look_at(self, fault: str, happen: Callable[[], Awaitable[Cost]]) -> None:
        print(f"{time.strftime('%H:%M:%S')} {fault}", flush=True)
        began_s = time.monotonic()
        try:
            cost = await happen()
            await asyncio.to_thread(self._cluster.check_no_quarantine)
            assert cost.lost == 0, f"{fault}: {cost}"
        except BaseException:
            self._keep_logs(fault)
            raise
        if is_unexplained(cost) or time.monotonic() > began_s + HEALED_S_USUAL:
            self._keep_logs(fault)

    def _keep_logs(self, fault: str) -> None:
        path = keep_logs(self._cluster, self.books, fault, self._report)
        print(f"The logs are in {path}.", flush=True)

    async def _check_all(self) -> None:
        await check_order(self._session, self.books)
        await asyncio.to_thread(assert_all_whole_and_equal, self._cluster)
        before = dict(self.books.history.statements)
        await asyncio.to_thread(self._cluster.read_journals_again, "reader-1")
        await check_order(self._session, self.books)
        assert self.books.history.statements == before, "the journals hold what was shown"
        await asyncio.to_thread(self._cluster.verify)


async def main(arguments: argparse.Namespace) -> int:
    cluster = Cluster(f"ewallet-chaos-{secrets.token_hex(4)}")
    cluster.build()
    try:
        cluster.up()
        async with connected() as session:
            await open_accounts(cluster.url)
            run = Run(cluster, session, arguments)
            try:
                await run.go()
            finally:
                _tell(run, arguments)
    finally:
        cluster.down(forget=True)
    return 0


def _tell(run: Run, arguments: argparse.Namespace) -> None:
    print("\n".join(terminal(run.books.costs)))
    history = run.books.history
    print(f"{len(history.transfers)} transfers, {len(history.reads)} reads, seed {arguments.seed}")
    stale = sum(read.demanded is None for read in history.reads)
    print(f"{len(stale_reads(history))} of {stale} stale reads were older than an earlier response")
    arguments.report.write_text(markdown(run.books.costs) + "\n")
    print(f"The table is in {arguments.report}.")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=15.0)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    parser.add_argument("--report", type=Path, default=Path("chaos-report.md"))
    return parser.parse_args()


if __name__ == "__main__":
    arguments = _arguments()
    if lack := missing_for_docker():
        sys.exit(f"This runs on docker compose, and {lack}.")
    print(f"seed {arguments.seed}, {arguments.minutes} minutes", flush=True)
    sys.exit(asyncio.run(main(arguments)))
