"""The client of one wallet during a takeover. It goes on whatever happens to that wallet."""

import asyncio
from contextlib import suppress
from itertools import count
from random import Random
from typing import Final

from contracts.messages.commands import Command, OpenAccount, Transfer
from contracts.messages.queries import AccountQuery, TransferQuery, TransferResponse
from contracts.messages.results import Result
from proxy.gateway.gateway import Gateway, OneAccountQuery
from proxy.problems import Problem
from simulation.audit.books import InvariantError, check
from simulation.clients.workload import id_in
from simulation.world import World

_OVERDRAFT_MINOR: Final = 1_000_000
_WAIT_MS: Final = 1_500
_PAUSE_S: Final = 0.6
_LOOKUPS_MAX: Final = 10


class Payer:
    """Sends new payments and linearizable reads, and remembers the outcomes."""

    def __init__(self, machine: World, rng: Random) -> None:
        self.machine = machine
        self.outcomes: dict[Transfer, Result] = {}
        """In the order in which they arrived."""
        self.paid_at_s = 0.0
        """When the latest payment that has an outcome was sent."""
        self._rng = rng
        self._numbers = count(1)
        slots = machine.slots
        self._account_ids = [id_in(slots, each, "courier") for each in range(slots.partition_count)]

    async def open_accounts(self) -> None:
        """Open one account in each partition. The payers of restored wallets use them too."""
        for account_id in self._account_ids:
            while not await self._submit(OpenAccount(account_id, "USD", _OVERDRAFT_MINOR)):  # noqa: ASYNC110
                await asyncio.sleep(_PAUSE_S)

    async def run(self) -> None:
        """Pay and read until cancelled."""
        await asyncio.gather(self._pay(), self._pay(), self._read())

    async def check_recorded(self, outcomes: dict[Transfer, Result]) -> None:
        """Check that this wallet has the outcomes that another one has shown."""
        for transfer, result in outcomes.items():
            query = TransferQuery(transfer.from_account_id, transfer.transaction_id)
            for _ in range(_LOOKUPS_MAX):
                record = await self._query(query)
                if isinstance(record, TransferResponse) and record.is_finished:
                    break
                await asyncio.sleep(_PAUSE_S)
            else:
                raise InvariantError(f"{transfer} returned {result}, but is {record} now")
            is_same = (record.rejection, record.sequence) == (result.rejection, result.sequence)
            check(is_same, f"{transfer} returned {result}, but is {record} now")

    async def _pay(self) -> None:
        while True:
            await asyncio.sleep(_PAUSE_S * self._rng.random())
            payer_id, payee_id = self._rng.sample(self._account_ids, 2)
            transaction_id = f"delivery-{self.machine.timeline}-{next(self._numbers)}"
            transfer = Transfer(payer_id, payee_id, 2, "USD", transaction_id)
            sent_at_s = self.machine.now_s()
            if result := await self._submit(transfer):
                self.outcomes[transfer] = result
                self.paid_at_s = max(self.paid_at_s, sent_at_s)

    async def _read(self) -> None:
        while True:
            await asyncio.sleep(_PAUSE_S * self._rng.random())
            account_id = self._rng.choice(self._account_ids)
            lookup = TransferQuery(account_id, "unused")
            await asyncio.gather(self._query(AccountQuery(account_id)), self._query(lookup))

    async def _submit(self, command: Command) -> Result | None:
        if gateway := self._gateway():
            with suppress(Problem):
                result = await gateway.submit(command, wait_ms=_WAIT_MS)
                return result if isinstance(result, Result) else None
        return None

    async def _query(self, query: OneAccountQuery) -> object:
        if gateway := self._gateway():
            with suppress(Problem):
                return await gateway.query(query)
        return None

    def _gateway(self) -> Gateway | None:
        return self._rng.choice(self.machine.proxies).gateway
