"""The everyday payments of a consumer wallet, as commands for the writer's state machine.

Of 100 payments, about 10 are top-ups, 2 refunds, 28 transfers, 35 purchases with a fee, and 25
holds with their captures. A user who can't pay tops up instead. Ids are UUIDs, every payment has a
caller and a reference, and purchases and holds have two pairs of metadata.
"""

from collections import deque
from random import Random
from typing import Final

from bench.loads.accounts import CURRENCY, account_ids, random_uuid
from contracts.memos import memo_of
from contracts.messages.commands import (
    Caller,
    Command,
    CountedRefund,
    LinkedTransfer,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
)

BANK: Final = "bank"
COMMON_PAIR: Final = {"channel": "app"}
_FEES: Final = "fees"
_CALLER: Final = Caller("backend", may_debit_any=True)
_TOP_UP_MINOR: Final = 50_000
_FEE_MINOR: Final = 30
_REFUNDABLE_MAX: Final = 1_000
"""A refund returns the oldest of this many recent purchases."""


def reference_of(number: int) -> str:
    return f"Order {number:09}"


def _order_memo(number: int) -> str:
    return memo_of(reference_of(number), {"order_id": f"ord_{number:012}", **COMMON_PAIR})


class Customers:
    """Makes commands that all succeed, the same in every run, and tracks the balances."""

    def __init__(self, user_count: int) -> None:
        self._rng = Random(1)  # noqa: S311
        self._users = account_ids(user_count)
        self._shops = [f"shop-{number}" for number in range(max(user_count // 100, 1))]
        self.balances_minor = dict.fromkeys(sorted([BANK, _FEES, *self._shops, *self._users]), 0)
        self._refundable = deque[Transaction](maxlen=_REFUNDABLE_MAX)

    def openings(self) -> list[Command]:
        return [
            OpenAccount(each, CURRENCY, 10**14 if each == BANK else 0, caller=_CALLER)
            for each in self.balances_minor
        ]

    def payment(self, number: int) -> list[Command]:
        """Return the requests of the next payment."""
        rng = self._rng
        user, friend = rng.sample(self._users, 2)
        amount_minor = rng.randint(100, 5_000)
        percentile = rng.randrange(100)
        reference = reference_of(number)
        if percentile < 10 or self.balances_minor[user] < amount_minor + _FEE_MINOR:
            return [self._transfer(BANK, user, _TOP_UP_MINOR, reference)]
        if percentile < 12 and self._refundable:
            return [self._refund(self._refundable.popleft(), reference)]
        if percentile < 40:
            return [self._transfer(user, friend, amount_minor, reference)]
        memo = _order_memo(number)
        price = self._leg(user, rng.choice(self._shops), amount_minor, memo)
        if percentile < 75:
            fee = self._leg(user, _FEES, _FEE_MINOR, "")
            purchase = Transaction(random_uuid(rng), (price, fee), caller=_CALLER)
            self._refundable.append(purchase)
            return [purchase]
        hold = PlaceHold(user, random_uuid(rng), amount_minor, memo=memo, caller=_CALLER)
        return [hold, Transaction(random_uuid(rng), (price,), hold.hold_id, _CALLER)]

    def transfer(self, number: int) -> Transfer:
        """Return the next payment of a batch: a top-up, or a purchase without a fee."""
        rng = self._rng
        user = rng.choice(self._users)
        amount_minor = rng.randint(100, 5_000)
        if self.balances_minor[user] < amount_minor:
            return self._transfer(BANK, user, _TOP_UP_MINOR, reference_of(number))
        return self._transfer(user, rng.choice(self._shops), amount_minor, _order_memo(number))

    def _refund(self, purchase: Transaction, memo: str) -> Transaction:
        """Return a refund of a purchase's price, as a proxy sends it."""
        price = purchase.transfers[0]
        terms = CountedRefund(
            purchase.from_account_id,
            purchase.transaction_id,
            paid_minor=(price.amount_minor,),
            exempt_minor=(price.amount_minor,),
            received_minor=(0,),
        )
        back = self._leg(price.to_account_id, price.from_account_id, price.amount_minor, memo)
        return Transaction(random_uuid(self._rng), (back,), caller=_CALLER, terms=terms)

    def _leg(self, payer: str, payee: str, amount_minor: int, memo: str) -> LinkedTransfer:
        self._move(payer, payee, amount_minor)
        return LinkedTransfer(payer, payee, amount_minor, CURRENCY, memo)

    def _transfer(self, payer: str, payee: str, amount_minor: int, memo: str) -> Transfer:
        self._move(payer, payee, amount_minor)
        key = random_uuid(self._rng)
        return Transfer(payer, payee, amount_minor, CURRENCY, key, memo=memo, caller=_CALLER)

    def _move(self, payer: str, payee: str, amount_minor: int) -> None:
        self.balances_minor[payer] -= amount_minor
        self.balances_minor[payee] += amount_minor
