"""The checks of a partition's share of a transaction, and what it must reserve if they pass.

    debits    ownership ─▶ idempotency keys ─▶ payers' accounts ─▶ the hold ─▶ funds for net debits
    credits   payees' accounts ─▶ headroom for the sum of each payee's credits

The first failure wins. Ownership comes first, so that a caller learns nothing about an account that
it may not debit. Sums are Python integers, so they can't overflow before they are checked.
"""

from msgspec import Struct

from contracts.coordination import Sides
from contracts.messages.commands import Caller, LinkedTransfer, OfTransaction
from contracts.messages.events import Capture, HoldPlaced, Reservation
from contracts.rejections import Rejection
from writer.core.accounts.layer import AccountLayer
from writer.core.accounts.reservations import Kind
from writer.core.accounts.shortfalls import Debit
from writer.core.rules import Awaits, Blocked
from writer.core.transactions.holds import RESERVATIONS_WAIT_FOR, Holds


class Failure(Struct, frozen=True, array_like=True):
    """Why a transaction is rejected, and the index of the transfer that failed."""

    reason: Rejection
    transfer_index: int


class Passed(Struct, frozen=True):
    """Sides of a share that can be reserved: see `ShareReserved`."""

    payer_ids: tuple[str, ...]
    reservations: tuple[Reservation, ...]


ShareVerdict = Passed | Failure | Blocked | Awaits


class ShareChecks:
    """Checks transactions against one partition's state. It changes nothing that events derive."""

    def __init__(self, layer: AccountLayer, holds: Holds) -> None:
        self._layer = layer
        self._accounts = layer.accounts
        self._owners = layer.owners
        self._holds = holds

    def check(
        self, transaction: OfTransaction, sides: Sides, caller: Caller | None, hold_id: str
    ) -> ShareVerdict:
        """Check sides of the share. The driver has checked the first payer's key."""
        payer_ids: tuple[str, ...] = ()
        reservations: tuple[Reservation, ...] = ()
        if sides is not Sides.CREDITS:
            debits = self._check_debits(transaction, caller, hold_id)
            if not isinstance(debits, Passed):
                return debits
            payer_ids, reservations = debits.payer_ids, debits.reservations
        if sides is not Sides.DEBITS:
            credits_ = self._check_credits(transaction.transfers)
            if isinstance(credits_, Failure):
                return credits_
            reservations = merged(reservations, credits_)
        return Passed(payer_ids, reservations)

    def payers(self, transaction: OfTransaction) -> dict[str, int]:
        """Return the payers in this partition, each with the index of its first transfer."""
        payers: dict[str, int] = {}
        for index, transfer in enumerate(transaction.transfers):
            payer_id = transfer.from_account_id
            if payer_id not in payers and self._owners.is_here(payer_id):
                payers[payer_id] = index
        return payers

    def free_payers(self, transaction: OfTransaction, caller: Caller | None) -> tuple[str, ...]:
        """Return the payers here, except the first, whose keys a rejection consumes."""
        return tuple(
            payer_id
            for payer_id, index in self.payers(transaction).items()
            if index
            and self._owners.may_debit(caller, payer_id)
            and self._layer.keys.lookup((payer_id, transaction.transaction_id)) is None
        )

    def capture(self, transaction: OfTransaction, hold_id: str) -> Capture | None:
        """Return the capture by a transaction whose debits passed; None if it names no hold."""
        if not hold_id:
            return None
        payer_id = transaction.from_account_id
        held_minor = self._layer.holds.open[payer_id, hold_id].placed.amount_minor
        return Capture(hold_id, held_minor, _net_debit_minor(transaction.transfers, payer_id))

    def _check_debits(
        self, transaction: OfTransaction, caller: Caller | None, hold_id: str
    ) -> ShareVerdict:
        payers = self.payers(transaction)
        for payer_id, index in payers.items():
            if not self._owners.may_debit(caller, payer_id):
                return Failure(Rejection.ACCOUNT_NOT_OWNED, index)
        for payer_id, index in payers.items():
            if index and self._layer.keys.lookup((payer_id, transaction.transaction_id)):
                return Failure(Rejection.IDEMPOTENCY_CONFLICT, index)
        for index, transfer in enumerate(transaction.transfers):
            if transfer.from_account_id in payers and (reason := self._check_payer(transfer)):
                return Failure(reason, index)
        if hold_id and (failure := self._check_hold(transaction, hold_id)):
            return failure
        return self._check_funds(transaction, payers, has_hold=bool(hold_id))

    def _check_payer(self, transfer: LinkedTransfer) -> Rejection | None:
        if transfer.from_account_id == transfer.to_account_id:
            return Rejection.SAME_ACCOUNT
        return self._layer.checks.payer(transfer.from_account_id, transfer.currency)

    def _check_hold(self, transaction: OfTransaction, hold_id: str) -> Failure | Awaits | None:
        transfers, payer_id = transaction.transfers, transaction.from_account_id
        hold = self._holds.find((payer_id, hold_id))
        if not isinstance(hold, HoldPlaced):
            return Failure(hold, 0) if isinstance(hold, Rejection) else hold
        if _net_debit_minor(transfers, payer_id) <= hold.amount_minor:
            return None
        index = _first_uncovered(transfers, payer_id, hold.amount_minor)
        return Failure(Rejection.HOLD_EXCEEDED, index)

    def _check_funds(
        self, transaction: OfTransaction, payers: dict[str, int], *, has_hold: bool
    ) -> ShareVerdict:
        """Check every payer even if one must wait, so that no debit queues behind a funded one."""
        accounts, transfers = self._accounts, transaction.transfers
        failures: list[Failure] = []
        wait: Blocked | Awaits | None = None
        reservations = []
        for payer_id, index in payers.items():
            number = accounts.numbers[payer_id]
            net_minor = 0 if has_hold and not index else _net_debit_minor(transfers, payer_id)
            currency = transfers[index].currency
            reservations.append(Reservation(payer_id, currency, net_minor, 0))
            if not net_minor:
                continue
            debit = Debit(payer_id, currency, net_minor, transaction.transaction_id)
            found = self._layer.checks.debit(
                debit, Kind.HELD_DEBIT, waits_for=RESERVATIONS_WAIT_FOR
            )
            if found is Rejection.INSUFFICIENT_FUNDS:
                uncovered = _first_uncovered(transfers, payer_id, accounts.available_minor(number))
                failures.append(Failure(found, uncovered))
            elif isinstance(found, Rejection):
                failures.append(Failure(found, index))
            else:
                wait = wait or found
        if failures:
            return min(failures, key=lambda failure: failure.transfer_index)
        return wait or Passed(tuple(payers), tuple(reservations))

    def _check_credits(
        self, transfers: tuple[LinkedTransfer, ...]
    ) -> tuple[Reservation, ...] | Failure:
        found: dict[str, Reservation] = {}
        for index, transfer in enumerate(transfers):
            payee_id, currency = transfer.to_account_id, transfer.currency
            if not self._owners.is_here(payee_id):
                continue
            sum_minor = transfer.amount_minor
            if payee_id in found:
                sum_minor += found[payee_id].incoming_minor
            if reason := self._layer.checks.credit(payee_id, currency, sum_minor, Kind.CREDIT):
                return Failure(reason, index)
            found[payee_id] = Reservation(payee_id, currency, 0, sum_minor)
        return tuple(found.values())


def merged(
    debits: tuple[Reservation, ...], credits_: tuple[Reservation, ...]
) -> tuple[Reservation, ...]:
    """Return the reservations of both sides, with one for each account."""
    if not debits:
        return credits_
    found = {each.account_id: each for each in debits}
    for each in credits_:
        held_minor = found[each.account_id].held_minor if each.account_id in found else 0
        found[each.account_id] = Reservation(
            each.account_id, each.currency, held_minor, each.incoming_minor
        )
    return tuple(found.values())


def _net_debit_minor(transfers: tuple[LinkedTransfer, ...], account_id: str) -> int:
    """Return what an account pays minus what it receives, or 0 if it receives more."""
    net_minor = 0
    for transfer in transfers:
        if transfer.from_account_id == account_id:
            net_minor += transfer.amount_minor
        elif transfer.to_account_id == account_id:
            net_minor -= transfer.amount_minor
    return max(net_minor, 0)


def _first_uncovered(transfers: tuple[LinkedTransfer, ...], payer_id: str, funds_minor: int) -> int:
    """Return the index of the first debit that a payer's funds and all its credits don't cover."""
    funds_minor += sum(each.amount_minor for each in transfers if each.to_account_id == payer_id)
    for index, transfer in enumerate(transfers):
        if transfer.from_account_id == payer_id:
            funds_minor -= transfer.amount_minor
            if funds_minor < 0:
                return index
    raise AssertionError("the net debit exceeds the funds")
