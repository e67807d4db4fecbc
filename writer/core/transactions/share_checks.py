"""The checks of a partition's share of a transaction, and what it must reserve if they pass.

    debits    ownership ─▶ idempotency keys ─▶ payers' accounts ─▶ hold or refund ─▶ net debits
    credits   payees' accounts ─▶ room for each payee's net credit ─▶ headroom for its credits

The first failure wins. Ownership comes first, so that a caller learns nothing about an account that
it may not debit. Sums are Python integers, so they can't overflow before they are checked.
"""

from msgspec import Struct
from msgspec.structs import replace

from contracts.coordination import Sides
from contracts.exemptions import capped_minor, exemptions_of, spending_minor
from contracts.messages.commands import (
    Caller,
    LinkedTransfer,
    OfTransaction,
    Refund,
    Terms,
    Transaction,
    net_debit_minor,
)
from contracts.messages.events import Capture, HoldPlaced, Reservation
from contracts.messages.steps import ReserveShare
from contracts.rejections import Rejection
from writer.core.accounts.layer import AccountLayer
from writer.core.accounts.reservations import ReservationKind
from writer.core.accounts.shortfalls import Debit
from writer.core.rules import Awaits, Blocked
from writer.core.transactions.holds import RESERVATIONS_WAIT_FOR, Holds
from writer.core.transactions.refunds import Refunds


class Failure(Struct, frozen=True, array_like=True):
    """Why a transaction is rejected, and the index of the transfer that failed."""

    reason: Rejection
    transfer_index: int


class Passed(Struct, frozen=True):
    """Sides of a share that can be reserved: see `ShareReserved`."""

    payer_ids: tuple[str, ...]
    reservations: tuple[Reservation, ...]
    terms: Terms | None


ShareVerdict = Passed | Failure | Blocked | Awaits


class ShareChecks:
    """Checks transactions against one partition's state. It changes nothing that events derive."""

    def __init__(self, layer: AccountLayer, holds: Holds, refunds: Refunds) -> None:
        self._layer = layer
        self._accounts = layer.accounts
        self._owners = layer.owners
        self._holds = holds
        self._refunds = refunds

    def check(
        self, request: Transaction | ReserveShare, sides: Sides, hold_id: str
    ) -> ShareVerdict:
        """Check sides of the share. The driver has checked the first payer's key."""
        passed = Passed((), (), request.terms)
        if sides is not Sides.CREDITS:
            debits = self._check_debits(request, hold_id)
            if not isinstance(debits, Passed):
                return debits
            passed = debits
        if sides is not Sides.DEBITS:
            credits_ = self._check_credits(request.transfers, request.terms)
            if isinstance(credits_, Failure):
                return credits_
            passed = Passed(passed.payer_ids, merged(passed.reservations, credits_), passed.terms)
        return passed

    def affordable(self, command: Transaction) -> Transaction | Failure | Blocked | Awaits:
        """Return an `UpTo` transfer with the amount that its payer can pay."""
        (transfer,) = command.transfers
        payer_id, amount_minor = transfer.from_account_id, transfer.amount_minor
        debit = Debit(
            payer_id, transfer.currency, amount_minor, amount_minor, command.transaction_id
        )
        found = self._check_payer(transfer, command.terms) or self._layer.checks.affordable(
            debit, waits_for=RESERVATIONS_WAIT_FOR
        )
        if isinstance(found, Debit):
            return replace(command, transfers=(replace(transfer, amount_minor=found.amount_minor),))
        return Failure(found, 0) if isinstance(found, Rejection) else found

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
        """Return the capture by a transaction whose hold is open; None if it names no hold."""
        if not hold_id:
            return None
        payer_id = transaction.from_account_id
        held_minor = self._layer.holds.open[payer_id, hold_id].placed.amount_minor
        return Capture(hold_id, held_minor, net_debit_minor(transaction.transfers, payer_id))

    def _check_debits(self, request: Transaction | ReserveShare, hold_id: str) -> ShareVerdict:
        payers, terms = self.payers(request), request.terms
        for payer_id, index in payers.items():
            if not self._owners.may_debit(request.caller, payer_id):
                return Failure(Rejection.ACCOUNT_NOT_OWNED, index)
        for payer_id, index in payers.items():
            if index and self._layer.keys.lookup((payer_id, request.transaction_id)):
                return Failure(Rejection.IDEMPOTENCY_CONFLICT, index)
        for index, transfer in enumerate(request.transfers):
            if transfer.from_account_id in payers and (
                reason := self._check_payer(transfer, terms)
            ):
                return Failure(reason, index)
        if hold_id and (failure := self._check_hold(request, hold_id)):
            return failure
        if isinstance(terms, Refund):
            if found := self._refunds.check(request, terms):
                return Failure(*found) if isinstance(found, tuple) else found
            terms = self._refunds.with_totals(request.transfers, terms)
        return self._check_funds(request, payers, terms, self.capture(request, hold_id))

    def _check_payer(self, transfer: LinkedTransfer, terms: Terms | None) -> Rejection | None:
        if transfer.from_account_id == transfer.to_account_id:
            return Rejection.SAME_ACCOUNT
        return self._layer.checks.payer(
            transfer.from_account_id, transfer.currency, passes_freeze=exemptions_of(terms).freeze
        )

    def _check_hold(
        self, transaction: Transaction | ReserveShare, hold_id: str
    ) -> Failure | Awaits | None:
        transfers, payer_id = transaction.transfers, transaction.from_account_id
        hold = self._holds.find((payer_id, hold_id), transaction.caller)
        if not isinstance(hold, HoldPlaced):
            return Failure(hold, 0) if isinstance(hold, Rejection) else hold
        if exemptions_of(transaction.terms).funds:
            return None
        if net_debit_minor(transfers, payer_id) <= hold.amount_minor:
            return None
        index = _first_uncovered(transfers, payer_id, hold.amount_minor)
        return Failure(Rejection.HOLD_EXCEEDED, index)

    def _check_funds(
        self,
        transaction: OfTransaction,
        payers: dict[str, int],
        terms: Terms | None,
        capture: Capture | None,
    ) -> ShareVerdict:
        """Check every payer even if one must wait, so that no debit queues behind a funded one."""
        accounts, checks, transfers = self._accounts, self._layer.checks, transaction.transfers
        failures: list[Failure] = []
        wait: Blocked | Awaits | None = None
        reservations = []
        for payer_id, index in payers.items():
            net_minor = net_debit_minor(transfers, payer_id)
            if capture is not None and not index:
                net_minor = max(net_minor - capture.held_minor, 0)
            currency = transfers[index].currency
            reservations.append(Reservation(payer_id, currency, net_minor, 0))
            if not net_minor:
                continue
            spent_minor = spending_minor(terms, transfers, payer_id, net_minor)
            debit = Debit(payer_id, currency, net_minor, spent_minor, transaction.transaction_id)
            found = (
                checks.forced_debit(debit, waits_for=RESERVATIONS_WAIT_FOR)
                if exemptions_of(terms).funds
                else checks.debit(
                    debit, ReservationKind.HELD_DEBIT, waits_for=RESERVATIONS_WAIT_FOR
                )
            )
            if found is Rejection.INSUFFICIENT_FUNDS:
                available_minor = accounts.available_minor(accounts.numbers[payer_id])
                failures.append(
                    Failure(found, _first_uncovered(transfers, payer_id, available_minor))
                )
            elif isinstance(found, Rejection):
                failures.append(Failure(found, index))
            else:
                wait = wait or found
        if failures:
            return min(failures, key=lambda failure: failure.transfer_index)
        return wait or Passed(tuple(payers), tuple(reservations), terms)

    def _check_credits(
        self, transfers: tuple[LinkedTransfer, ...], terms: Terms | None
    ) -> tuple[Reservation, ...] | Failure:
        found: dict[str, Reservation] = {}
        for index, transfer in enumerate(transfers):
            payee_id, currency = transfer.to_account_id, transfer.currency
            if not self._owners.is_here(payee_id):
                continue
            sum_minor = transfer.amount_minor
            if payee_id in found:
                sum_minor += found[payee_id].incoming_minor
            passing_minor = min(_paid_minor(transfers, payee_id), sum_minor)
            room_minor = max(capped_minor(terms, index, sum_minor) - passing_minor, 0)
            exempt_minor = sum_minor - room_minor
            if reason := self._layer.checks.credit(
                payee_id, currency, sum_minor, ReservationKind.CREDIT, exempt_minor=exempt_minor
            ):
                return Failure(reason, index)
            found[payee_id] = Reservation(payee_id, currency, 0, sum_minor, passing_minor)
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
        found[each.account_id] = replace(each, held_minor=held_minor)
    return tuple(found.values())


def _paid_minor(transfers: tuple[LinkedTransfer, ...], account_id: str) -> int:
    return sum(each.amount_minor for each in transfers if each.from_account_id == account_id)


def _first_uncovered(transfers: tuple[LinkedTransfer, ...], payer_id: str, funds_minor: int) -> int:
    """Return the index of the first debit that a payer's funds and all its credits don't cover."""
    funds_minor += sum(each.amount_minor for each in transfers if each.to_account_id == payer_id)
    for index, transfer in enumerate(transfers):
        if transfer.from_account_id == payer_id:
            funds_minor -= transfer.amount_minor
            if funds_minor < 0:
                return index
    raise AssertionError("the net debit exceeds the funds")
