"""Liveness mode: the wallet must make progress while a minority of its processes stays out.

A run that heals every fault before it expects progress can't notice that the wallet depends on one
particular process. So here one writer, one reader and one proxy are killed, paused or isolated in
the middle of payments, and none returns until their peers have done all the work. The idea is
TigerBeetle's: https://tigerbeetle.com/blog/2023-07-06-simulation-testing-for-liveness
"""

import asyncio
from random import Random
from typing import Final

from contracts.coordination import Coordination
from contracts.limits import RESERVATION_MS
from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.queries import AccountQuery
from contracts.rejections import Rejection
from simulation.audit.books import Books, check
from simulation.cases import LOST_IN_FLIGHT
from simulation.checks.queries import Queries
from simulation.clients.commands import Clients
from simulation.clients.workload import id_in
from simulation.fault_schedule import FaultSchedule
from simulation.world import Outage, World

_PROTOCOLS: Final = tuple(each for each in Coordination if each is not Coordination.NONE)
_CAUSED_BY_DELAY: Final = {Rejection.COORDINATION_TIMED_OUT, Rejection.HOLD_EXPIRED}
_OVERDRAFT_MINOR: Final = 100
_POLL_S: Final = 0.5
_DELAYS_S: Final = (0.01, 0.05, 0.2)


class Liveness:
    """Takes one process of each kind out, and checks that the others carry the wallet."""

    def __init__(
        self,
        world: World,
        fault_schedule: FaultSchedule,
        books: Books,
        clients: Clients,
        queries: Queries,
        *,
        rng: Random,
    ) -> None:
        self._world = world
        self._fault_schedule = fault_schedule
        self._books = books
        self._clients = clients
        self._queries = queries
        self._rng = rng
        partitions = range(world.slots.partition_count)
        self._account_ids = [id_in(world.slots, each, "probe") for each in partitions]
        """One account in each partition, which no other client uses."""

    async def check(self) -> None:
        """Return when all payments have ended, and new payments and reads have succeeded.

        The caller sets the deadline, and heals the processes afterwards.
        """
        await self._clients.send_all(
            OpenAccount(each, "USD", _OVERDRAFT_MINOR) for each in self._account_ids
        )
        interrupted = self._clients.send_all(self._transfers("interrupted"))
        await asyncio.gather(interrupted, self._take_out())
        while self._books.in_flight():  # noqa: ASYNC110  # the books announce nothing
            await asyncio.sleep(_POLL_S)
        await self._pay()
        await asyncio.gather(*map(self._read, self._account_ids))

    async def _pay(self) -> None:
        """Check that new payments complete.

        The fault that delays a try may still begin, and takes a queue away for so long that other
        payments time out or expire too. In that case, payments must complete once it has ended.

        Running writers follow a clock jump slowly, so it may reach the journals only when a newer
        writer takes over. That expires the reservations in flight, but the next ones must last.
        """
        sent_at_s = self._world.now_s()
        results = await self._clients.send_all(self._transfers("new"))
        rejections = {each.rejection for each in results if each.rejection is not None}
        delay_ends_at_s = self._fault_schedule.delay_ends_at_s
        may_be_delayed = rejections <= _CAUSED_BY_DELAY and delay_ends_at_s > sent_at_s
        has_jumped_far = 1_000 * self._world.jumped_forward_s >= RESERVATION_MS
        may_span_jump = has_jumped_far and rejections == {Rejection.HOLD_EXPIRED}
        if rejections and (may_be_delayed or may_span_jump):
            await asyncio.sleep(max(0.0, delay_ends_at_s - self._world.now_s()))
            results = await self._clients.send_all(self._transfers("after-delay"))
        for result in results:
            check(result.rejection is None, f"a new payment returned {result}")

    async def _take_out(self) -> None:
        """Take the processes out soon, at a random stage of the payments that were just sent."""
        world, rng = self._world, self._rng
        await asyncio.sleep(rng.choice(_DELAYS_S) * rng.random())
        world.cases[LOST_IN_FLIGHT] += bool(self._books.in_flight())
        leading = [each for each in world.writers if each.is_alive and each.leaders]
        running = [each for each in world.readers if each.is_alive]
        for candidates in (leading or world.writers, running or world.readers, world.proxies):
            process = rng.choice(candidates)
            world.take_out(process, rng.choice([*Outage]))
            world.start_peer(process)

    def _transfers(self, transaction_id: str) -> list[Transfer]:
        """Return a transfer from each partition to the next."""
        payers = self._account_ids
        payees = [*payers[1:], payers[0]]
        return [
            Transfer(payer, payee, 2, "USD", transaction_id, self._rng.choice(_PROTOCOLS))
            for payer, payee in zip(payers, payees, strict=True)
        ]

    async def _read(self, account_id: str) -> None:
        """Check a linearizable read of a balance."""
        (proxy,) = self._world.routed_proxies
        assert proxy.gateway is not None, "it has just served payments"
        await self._queries.account(proxy.gateway, AccountQuery(account_id))
