"""A caller who tries to keep her funds reserved for long, and the payments that she may hold up.

Eve has paid a ring among her accounts in three partitions, and sends refunds of it that must fail.
She repeats some, and each of a backlog of others waits for those. A last refund reserves her money,
and waits for the whole backlog. Meanwhile a buyer's payment to her and to Bob is refunded.
"""

import asyncio
from itertools import count
from typing import Final

from contracts.messages.commands import (
    Caller,
    CountedRefund,
    ForcedRefund,
    LinkedTransfer,
    OpenAccount,
    Terms,
    Transaction,
)
from contracts.slot_map import SlotMap
from simulation.audit.books import Books, check
from simulation.clients.commands import Clients
from simulation.clients.workload import id_in

PARTITIONS_MIN: Final = 4
DISK_S: Final = 0.15
"""An fsync during the attack. A slow one lets a few refunds take as long as thousands would."""

_HOMES: Final = {"a": 0, "b": 1, "c": 2, "missing": 3, "shop": 0, "buyer": 3, "till": 3}
_EVE: Final = Caller("eve", may_debit_any=False)
_BOB: Final = Caller("bob", may_debit_any=False)
_PLATFORM: Final = Caller("platform", may_debit_any=True)
_REPEATED_COUNT: Final = 5
_BACKLOG_COUNT: Final = 10
_RING_MINOR: Final = 9_000
_POLL_S: Final = 0.1

_Leg = tuple[str, str, int]


class HostileCaller:
    """One attack. The auditor checks that each of its transactions ends in time."""

    def __init__(self, clients: Clients, books: Books, slots: SlotMap) -> None:
        self._clients = clients
        self._books = books
        self._ids = {name: id_in(slots, home, f"ring-{name}") for name, home in _HOMES.items()}
        self._numbers = count()
        pairs = ("a", "b"), ("b", "a"), ("b", "c"), ("c", "b")
        self._ring = self._payment(_EVE, *((payer, payee, _RING_MINOR) for payer, payee in pairs))
        self._order = self._payment(_PLATFORM, ("buyer", "a", 100), ("buyer", "shop", 100))
        self._is_over = False

    async def prepare(self) -> None:
        """Open the accounts, and make the payments that will be refunded."""
        owners = {"a": "eve", "b": "eve", "c": "eve", "shop": "bob", "till": ""}
        openings = [OpenAccount(self._ids[name], "USD", 0, owner) for name, owner in owners.items()]
        await self._clients.send_all([*openings, OpenAccount(self._ids["buyer"], "USD", 200)])
        await self._expect_completed(self._ring, self._order)

    async def attack(self) -> None:
        """Return when all of Eve's refunds have ended. Raise if another's refund fails."""
        ring = _refund_of(self._ring, CountedRefund)
        doomed = ("c", "b", _RING_MINOR), ("missing", "c", _RING_MINOR)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(_REPEATED_COUNT):
                tasks.create_task(self._repeat(doomed, ring))
            backlog = [
                self._payment(_EVE, ("a", "b", 1), ("b", "a", _RING_MINOR), *doomed, terms=ring)
                for _ in range(_BACKLOG_COUNT)
            ]
            tasks.create_task(self._clients.send_all(backlog))
            await self._until_begun(*backlog)
            last = self._payment(_EVE, ("a", "b", 100), ("a", "b", 1), ("b", "a", 1), terms=ring)
            reserving = tasks.create_task(self._clients.send_all([last]))
            await self._until_begun(last)
            await self._pay_meanwhile()
            await reserving
            self._is_over = True

    async def _pay_meanwhile(self) -> None:
        """Send what waits for Eve's reserved money, and then the refunds that must pass it."""
        order = _refund_of(self._order, CountedRefund)
        hers = self._payment(_EVE, ("a", "buyer", 100), terms=order)
        charge = self._payment(_PLATFORM, ("till", "buyer", 50), ("a", "till", 50))
        waiting = asyncio.create_task(self._clients.send_all([hers, charge]))
        await self._until_begun(charge)
        forced = _refund_of(self._order, ForcedRefund)
        await self._expect_completed(
            self._payment(_PLATFORM, ("a", "buyer", 100), terms=forced),
            self._payment(_BOB, ("shop", "buyer", 100), terms=order),
        )
        await waiting

    async def _repeat(self, legs: tuple[_Leg, ...], terms: Terms) -> None:
        while not self._is_over:
            await self._clients.send_all([self._payment(_EVE, *legs, terms=terms)])

    async def _expect_completed(self, *payments: Transaction) -> None:
        results = await self._clients.send_all(payments)
        for payment, result in zip(payments, results, strict=True):
            check(result.rejection is None, f"{payment} returned {result}")

    async def _until_begun(self, *payments: Transaction) -> None:
        keys = {(each.from_account_id, each.transaction_id) for each in payments}
        while not keys <= self._books.transactions.keys():  # noqa: ASYNC110  # nothing announces it
            await asyncio.sleep(_POLL_S)

    def _payment(self, caller: Caller, *legs: _Leg, terms: Terms | None = None) -> Transaction:
        transfers = tuple(
            LinkedTransfer(self._ids[payer], self._ids[payee], amount_minor, "USD")
            for payer, payee, amount_minor in legs
        )
        return Transaction(f"ring{next(self._numbers)}", transfers, caller=caller, terms=terms)


def _refund_of(original: Transaction, kind: type[CountedRefund | ForcedRefund]) -> Terms:
    """Return the terms of a refund. The proxy looks up what was paid."""
    return kind(original.from_account_id, original.transaction_id, ())
