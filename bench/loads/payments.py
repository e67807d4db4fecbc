"""The everyday payments of a consumer wallet, as commands for the writer's state machine.

Of 100 payments, about 10 are top-ups, 30 transfers, 35 purchases with a fee, and 25 holds with
their captures. A user who can't pay tops up instead. Ids are UUIDs, every payment has a caller and
a reference, and purchases and holds have two pairs of metadata.
"""

from random import Random
from typing import Final

from bench.loads.accounts import CURRENCY, account_ids, random_uuid
from contracts.memos import memo_of
from contracts.messages.commands import (
    Caller,
    Command,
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


def reference_of(number: int) -> str:
    return f"Order {number:09}"


class Customers:
    """Makes commands that all succeed, the same in every run, and tracks the balances."""

    def __init__(self, user_count: int) -> None:
        self._rng = Random(1)  # noqa: S311
        self._users = account_ids(user_count)
        self._shops = [f"shop-{number}" for number in range(max(user_count // 100, 1))]
        self.balances_minor = dict.fromkeys(sorted([BANK, _FEES, *self._shops, *self._users]), 0)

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
        if percentile < 40:
            return [self._transfer(user, friend, amount_minor, reference)]
        memo = memo_of(reference, {"order_id": f"ord_{number:012}", **COMMON_PAIR})
        price = self._leg(user, rng.choice(self._shops), amount_minor, memo)
        if percentile < 75:
            fee = self._leg(user, _FEES, _FEE_MINOR, "")
            return [Transaction(random_uuid(rng), (price, fee), caller=_CALLER)]
        hold = PlaceHold(user, random_uuid(rng), amount_minor, memo=memo, caller=_CALLER)
        return [hold, Transaction(random_uuid(rng), (price,), hold.hold_id, _CALLER)]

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
