"""A shopper whose orders draw from her credit accounts, while other requests race for those.

Her sources have little money, and are drained by payments that often fail, so draws wait for what
may come back. Orders are repeated with other lists, and refunded to their sources. The seller
tries to refund them too, which would turn her credit into cash.
"""

from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from typing import Final

from msgspec.structs import replace

from contracts.coordination import Coordination
from contracts.limits import TRANSACTION_TRANSFERS_MAX
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    ChangeAccount,
    ClientCommand,
    CountedRefund,
    Draw,
    Limits,
    LinkedTransfer,
    OpenAccount,
    Period,
    PlaceHold,
    SpendingLimit,
    Transaction,
    Transfer,
)

_OWNER: Final = Caller("shopper", may_debit_any=False)
_SELLER: Final = Caller("vendor", may_debit_any=False)
_PROTOCOLS: Final = tuple(each for each in Coordination if each is not Coordination.NONE)


class Shopper:
    """Generates the commands of one shopper. They need journal format 12."""

    def __init__(self, rng: Random, now_ms: Callable[[], int]) -> None:
        self._rng = rng
        self._now_ms = now_ms
        names = "shopper", "shop", "grantor", "void"
        self._cash, self._shop, self._grantor, self._missing = (
            f"{name}-{rng.randrange(100)}" for name in names
        )
        self._sources = [f"{self._cash}@{name}" for name in ("own", "trial", "limited")]
        self._ids = (f"d{number}" for number in count())

    def rounds(self) -> Iterator[list[ClientCommand]]:
        """Yield commands to send together, each round after the one before it has its outcomes."""
        rng = self._rng
        own, trial, limited = self._sources
        allowance = Limits(None, SpendingLimit(rng.choice((10, 40)), Period.DAY))
        yield [
            OpenAccount(self._cash, "USD", rng.choice((30, 150)), _OWNER.name),
            OpenAccount(own, "USD", 5, _OWNER.name),
            OpenAccount(trial, "USD", 0),
            OpenAccount(limited, "USD", 0, limits=allowance),
            OpenAccount(self._shop, "USD", 0, _SELLER.name),
            OpenAccount(self._grantor, "USD", 1_000),
        ]
        for _ in range(rng.choice((1, 2))):
            grant_count = rng.choice((20, TRANSACTION_TRANSFERS_MAX))
            grants = (
                (self._grantor, each, 1) for each in rng.choices(self._sources, k=grant_count)
            )
            yield [self._transaction(*grants)]
            orders = [self._order() for _ in range(3)]
            rivals = [self._rival() for _ in range(4)]
            together = [*orders, *rivals, self._repeat(orders[0])]
            yield rng.sample(together, len(together))
            yield [self._repeat(orders[1]), self._refund(orders[2]), self._cash_refund(orders[0])]

    def _transaction(self, *legs: tuple[str, str, int]) -> Transaction:
        return Transaction(next(self._ids), tuple(LinkedTransfer(*leg, "USD") for leg in legs))

    def _order(self) -> Transaction:
        rng = self._rng
        payee = self._missing if rng.random() < 0.25 else self._shop
        price = self._cash, payee, rng.choice((3, 15, 40, 100))
        if rng.random() < 0.2:  # she pays herself, and may not debit all her sources
            terms = rng.choice((Draw((self._sources[0],)), self._draw()))
            return replace(self._transaction(price), caller=_OWNER, terms=terms)
        fees = [(payee, self._grantor, 2)] * rng.randrange(2)
        return replace(self._transaction(price, *fees), terms=self._draw())

    def _draw(self) -> Draw:
        rng = self._rng
        source_ids = rng.sample(self._sources, rng.choice((1, 2, 3, 3)))
        if rng.random() < 0.08:
            source_ids.append(f"{self._cash}@missing")
        return Draw(tuple(source_ids))

    def _repeat(self, order: Transaction) -> Transaction:
        """Return an order with another list or none, or sometimes with another price."""
        rng = self._rng
        if rng.random() < 0.2:
            first, *others = order.transfers
            return replace(order, transfers=(replace(first, amount_minor=99), *others))
        return replace(order, terms=rng.choice((self._draw(), None)))

    def _refund(self, order: Transaction) -> Transaction:
        legs = (self._shop, self._cash, 3), (self._cash, order.source_ids[0], 3)
        terms = CountedRefund(self._cash, order.transaction_id, ())
        return replace(self._transaction(*legs), terms=terms)

    def _cash_refund(self, order: Transaction) -> Transaction:
        terms = CountedRefund(self._cash, order.transaction_id, ())
        return replace(self._transaction((self._shop, self._cash, 1)), caller=_SELLER, terms=terms)

    def _rival(self) -> ClientCommand:
        """Return a request that takes a source's funds, often only for a while, or freezes it."""
        rng = self._rng
        account_id = rng.choice((*self._sources, self._cash))
        amount_minor = rng.choice((2, 6, 15))
        kind = rng.random()
        if kind < 0.1:
            return ChangeAccount(rng.choice(self._sources), 0, None, None, AccountStatus.FROZEN)
        if kind < 0.3:
            expires_at_ms = self._now_ms() + rng.choice((1_000, 2_500))
            return PlaceHold(account_id, next(self._ids), amount_minor, expires_at_ms)
        payee = rng.choice((self._missing, self._missing, self._shop))
        protocol = rng.choice(_PROTOCOLS)
        return Transfer(account_id, payee, amount_minor, "USD", next(self._ids), protocol)
