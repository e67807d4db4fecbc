"""Checks that a transaction is all or nothing, and that every payer authorised it once.

A share is what a transaction does to the accounts of one partition, and the driver is the first
payer's partition. `contracts.messages.events` describes the protocol.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from contracts.coordination import Sides
from contracts.identifiers import IdempotencyKey
from contracts.messages.commands import (
    Caller,
    CountedRefund,
    Force,
    OfTransaction,
    Refund,
    Terms,
    UpTo,
    is_forced,
)
from contracts.messages.events import (
    Reservation,
    SharePosted,
    ShareReleased,
    ShareReserved,
    TransactionBegun,
    TransactionCompleted,
    TransactionFinished,
    TransactionRejected,
)
from contracts.rejections import Rejection
from contracts.slot_map import SlotMap
from ewallet.audit.context import Context
from ewallet.audit.findings import MissingCauseError, ViolationError
from ewallet.audit.holds import Holds
from ewallet.audit.privileges import ForcedDebit
from ewallet.audit.refunds import Refunds

_RULE: Final = "transaction"

_LaterEvent = ShareReserved | SharePosted | ShareReleased | TransactionFinished


class _Share(Struct):
    """One partition's part of a transaction."""

    accounts: set[str] = field(default_factory=set)
    payers: set[str] = field(default_factory=set)
    missing: int = Sides.NONE
    """The `Sides` that it has, and has not reserved."""
    held_minor: Counter[str] = field(default_factory=Counter)
    end: SharePosted | ShareReleased | None = None
    at_ms: int = 0
    """The time of its latest event."""


class _Transaction(Struct):
    """A cross-partition transaction that has not finished."""

    begun: TransactionBegun
    begun_ms: int
    driver: int
    shares: dict[int, _Share]


class Transactions:
    """The transactions in flight. Methods that take an event raise ViolationError."""

    def __init__(self, slots: SlotMap, holds: Holds, refunds: Refunds) -> None:
        self._slots = slots
        self._holds = holds
        self._refunds = refunds
        self._transactions: dict[IdempotencyKey, _Transaction] = {}

    def in_transit_minor(self) -> Counter[str]:
        """Return, by currency, what was debited minus what was credited."""
        sums = Counter[str]()
        for transaction in self._transactions.values():
            shares = transaction.shares.values()
            posted = {a for s in shares if isinstance(s.end, SharePosted) for a in s.accounts}
            for each in transaction.begun.transfers:
                units = (each.from_account_id in posted) - (each.to_account_id in posted)
                sums[each.currency] += units * each.amount_minor
        return sums

    def in_flight_count(self) -> int:
        """Return the number of transactions that have not finished."""
        return len(self._transactions)

    def begun(self, key: IdempotencyKey) -> TransactionBegun:
        """Return the first event of a transaction in flight."""
        return self._transactions[key].begun

    def exempted_minor(self, event: TransactionCompleted | TransactionBegun, payer: str) -> int:
        """Return how much of a payer's debits, which were just checked, is no spending."""
        if isinstance(event.terms, CountedRefund):
            return self._refunds.exempted_minor(event, event.terms, payer)
        is_held = hold_of(event) and payer == event.from_account_id
        if is_held or isinstance(event.terms, Refund | Force):
            return _net_debit_minor(event, payer)
        return 0

    def complete(self, at: Context, event: TransactionCompleted) -> None:
        """Check a transaction within one partition."""
        for payer in dict.fromkeys(each.from_account_id for each in event.transfers):
            at.check_payer(payer, at.caller, is_forced=is_forced(event.terms))
            at.consume(payer, event.transaction_id)
        self._capture(event)
        if event.terms is None:
            return
        self._check_terms(at, event)
        if isinstance(event.terms, Refund):
            payers = {each.from_account_id for each in event.transfers}
            self._refunds.reserve(event, event.terms, payers)
            self._refunds.end(event, event.terms, payers, is_posted=True)
        if is_forced(event.terms):
            _list_forced(at, event, at.caller)

    def _check_terms(self, at: Context, event: TransactionCompleted | TransactionBegun) -> None:
        terms, amount_minor = event.terms, event.transfers[0].amount_minor
        allows_hold = isinstance(terms, Force)
        allows_several = isinstance(terms, Refund) and not is_forced(terms)
        if (hold_of(event) and not allows_hold) or (event.transfers[1:] and not allows_several):
            detail = f"{_name(event)} has terms that exclude its hold or its further transfers"
            raise ViolationError(_RULE, detail)
        if isinstance(terms, Refund):
            self._refunds.cite(at, event, terms)
        elif isinstance(terms, UpTo) and amount_minor > terms.requested_minor:
            raise ViolationError(
                "amount",
                f"{_name(event)} pays {amount_minor} minor units, but at most"
                f" {terms.requested_minor} were requested",
            )

    def reject(self, at: Context, event: TransactionRejected) -> None:
        """Check a transaction that was rejected before it began."""
        if event.reason is Rejection.INSUFFICIENT_FUNDS:
            _check_shortfall(at, event, event.hold_id, event.terms)
        for payer in event.payer_ids:
            at.consume(payer, event.transaction_id)

    def begin(self, at: Context, event: TransactionBegun) -> None:
        """Begin a cross-partition transaction."""
        key = event.from_account_id, event.transaction_id
        if key in self._transactions:
            raise ViolationError("idempotency", f"{_name(event)} has already begun")
        if at.caller not in {None, event.caller}:
            raise ViolationError("authorisation", f"{_name(event)} names another caller")
        if self._slots.partition_of(event.from_account_id) != at.partition:
            raise ViolationError(_RULE, f"{_name(event)} begins outside its first payer's journal")
        at.check_owner(event.from_account_id, event.caller)
        at.consume(*key)
        if event.terms is not None:
            self._check_terms(at, event)
        transaction = _Transaction(event, at.frame_ms, at.partition, self._shares_of(event))
        self._transactions[key] = transaction
        self._reserve(at, transaction, event)

    def _shares_of(self, event: TransactionBegun) -> dict[int, _Share]:
        shares: dict[int, _Share] = {}
        for each in event.transfers:
            payer, payee = each.from_account_id, each.to_account_id
            for account_id, side in ((payer, Sides.DEBITS), (payee, Sides.CREDITS)):
                share = shares.setdefault(self._slots.partition_of(account_id), _Share())
                share.accounts.add(account_id)
                share.missing |= side
            shares[self._slots.partition_of(payer)].payers.add(payer)
        return shares

    def reserve(self, at: Context, event: ShareReserved) -> None:
        """Check a reservation."""
        transaction = self._with_open_share(at, event)
        _check_same_terms(event, transaction.begun)
        self._reserve(at, transaction, event)

    def _reserve(
        self, at: Context, transaction: _Transaction, event: TransactionBegun | ShareReserved
    ) -> None:
        begun, share = transaction.begun, transaction.shares[at.partition]
        held = _held_by_account(event.reservations)
        if event.sides & ~share.missing or not share.accounts.issuperset(held):
            raise ViolationError(_RULE, f"{_name(begun)} reserves something that it does not need")
        share.missing &= ~event.sides
        share.held_minor.update(held)
        share.at_ms = at.frame_ms
        if not event.sides & Sides.DEBITS:
            return
        for payer in sorted(share.payers):
            at.check_payer(payer, begun.caller, is_forced=is_forced(begun.terms))
            covered_minor = share.held_minor[payer]
            if payer != begun.from_account_id:
                at.consume(payer, begun.transaction_id)
            elif begun.hold_id:
                covered_minor += self._holds.amount_minor(payer, begun.hold_id)
            if covered_minor < _net_debit_minor(begun, payer):
                raise ViolationError(_RULE, f"{_name(begun)} reserves less than {payer} pays")
        if isinstance(event.terms, Refund):
            if event.transfers != begun.transfers:
                raise ViolationError(
                    _RULE, f"{_name(begun)} has other transfers than when it began"
                )
            self._refunds.reserve(begun, event.terms, share.payers)

    def post(self, at: Context, event: SharePosted) -> None:
        """Check a posted share. The driver's is the commit, which needs all reservations."""
        transaction = self._with_open_share(at, event)
        is_driver = at.partition == transaction.driver
        for partition, share in transaction.shares.items():
            is_due = share.missing if is_driver else partition == transaction.driver
            if isinstance(share.end, ShareReleased):
                detail = f"{_name(event)} is posted here, but released in partition {partition}"
                raise ViolationError(_RULE, detail)
            if is_due and share.end is None:
                lack = "reserved its share" if is_driver else "committed it"
                detail = f"{_name(event)} is posted, but partition {partition} has not {lack}"
                raise MissingCauseError(partition, _RULE, detail)
            if is_driver or is_due:
                at.check_after(share.at_ms, partition)
        accounts = sorted(each.account_id for each in event.reservations)
        if accounts != sorted(transaction.shares[at.partition].accounts):
            raise ViolationError(_RULE, f"{_name(event)} does not post to exactly its accounts")
        hold_id = event.capture.hold_id if event.capture else ""
        if hold_id != (transaction.begun.hold_id if is_driver else ""):
            raise ViolationError("hold", f"{_name(event)} does not capture the hold that it named")
        self._capture(event)
        _check_same_terms(event, transaction.begun)
        _end(at, transaction, event)
        if isinstance(event.terms, Refund):
            payers = transaction.shares[at.partition].payers
            self._refunds.end(event, event.terms, payers, is_posted=True)
        if is_driver and is_forced(event.terms):
            _list_forced(at, event, transaction.begun.caller)

    def release(self, at: Context, event: ShareReleased) -> None:
        """Check a released share. The driver's is the abort."""
        transaction = self._with_open_share(at, event)
        drivers = transaction.shares[transaction.driver]
        if isinstance(drivers.end, SharePosted):
            raise ViolationError(_RULE, f"{_name(event)} is released here, but was committed")
        if at.partition != transaction.driver and not transaction.shares[at.partition].missing:
            if drivers.end is None:  # a share that is wholly reserved has nothing left to reject
                detail = f"{_name(event)} is released here, but was not aborted"
                raise MissingCauseError(transaction.driver, _RULE, detail)
            at.check_after(drivers.at_ms, transaction.driver)
        if event.reason is Rejection.INSUFFICIENT_FUNDS:
            short = self._slots.partition_of(_failed_payer(event))
            if short == at.partition:
                _check_shortfall(at, event, transaction.begun.hold_id, transaction.begun.terms)
            elif at.partition == transaction.driver:
                end = transaction.shares[short].end
                if not isinstance(end, ShareReleased) or end.reason is not event.reason:
                    detail = f"{_name(event)} is rejected for funds, but not by partition {short}"
                    raise MissingCauseError(short, "rejection", detail)
                at.check_after(transaction.shares[short].at_ms, short)
        for payer in event.payer_ids:
            at.consume(payer, event.transaction_id)
        _end(at, transaction, event)
        share, terms = transaction.shares[at.partition], transaction.begun.terms
        if isinstance(terms, Refund) and not share.missing & Sides.DEBITS:
            self._refunds.end(event, terms, share.payers, is_posted=False)

    def finish(self, at: Context, event: TransactionFinished) -> None:
        """Check that the outcome is that of all shares."""
        transaction = self._find(event)
        for partition, share in transaction.shares.items():
            if share.end is None:
                detail = f"{_name(event)} finishes without the share of partition {partition}"
                raise MissingCauseError(partition, _RULE, detail)
            at.check_after(share.at_ms, partition)
        decision = transaction.shares[transaction.driver].end
        reason = decision.reason if isinstance(decision, ShareReleased) else None
        if at.partition != transaction.driver or event.reason is not reason:
            raise ViolationError(_RULE, f"the outcome of {_name(event)} is not what was decided")
        del self._transactions[event.from_account_id, event.transaction_id]

    def _capture(self, event: TransactionCompleted | SharePosted) -> None:
        if event.capture is not None:
            payer = event.from_account_id
            self._holds.capture(
                payer,
                event.capture,
                _net_debit_minor(event, payer),
                is_forced=is_forced(event.terms),
            )

    def _find(self, event: _LaterEvent) -> _Transaction:
        transaction = self._transactions.get((event.from_account_id, event.transaction_id))
        if transaction is None:
            driver = self._slots.partition_of(event.from_account_id)
            raise MissingCauseError(driver, _RULE, f"{_name(event)} is not in flight")
        return transaction

    def _with_open_share(self, at: Context, event: _LaterEvent) -> _Transaction:
        transaction = self._find(event)
        share = transaction.shares.get(at.partition)
        if share is None or share.end is not None:
            raise ViolationError(_RULE, f"{_name(event)} has no open share in this partition")
        if isinstance(event, OfTransaction) and event.transfers != transaction.begun.transfers:
            raise ViolationError(_RULE, f"{_name(event)} has other transfers than when it began")
        at.check_after(transaction.begun_ms, transaction.driver)
        return transaction


def hold_of(event: TransactionCompleted | TransactionBegun) -> str:
    """Return the id of the hold that a transaction captures; empty for none."""
    if isinstance(event, TransactionBegun):
        return event.hold_id
    return event.capture.hold_id if event.capture else ""


def _check_same_terms(event: ShareReserved | SharePosted, begun: TransactionBegun) -> None:
    terms = event.terms
    if isinstance(terms, Refund) and isinstance(begun.terms, Refund):
        terms = replace(terms, refunded_minor=begun.terms.refunded_minor)  # each event has its own
    if terms != begun.terms:
        raise ViolationError(_RULE, f"{_name(event)} has other terms than when it began")


def _list_forced(at: Context, event: OfTransaction, caller: Caller | None) -> None:
    (each,) = event.transfers
    place = at.at_ms, at.partition, at.sequence
    payment = each.from_account_id, each.to_account_id, event.transaction_id, each.currency
    debit = ForcedDebit(each.amount_minor, *place, *payment, caller)
    for privileges in at.privileges:
        privileges.forced_debits.add(debit, each.amount_minor)


def _end(at: Context, transaction: _Transaction, event: SharePosted | ShareReleased) -> None:
    share = transaction.shares[at.partition]
    if _held_by_account(event.reservations) != share.held_minor:
        raise ViolationError(_RULE, f"{_name(event)} does not release what it reserved")
    share.end, share.at_ms = event, at.frame_ms


def _held_by_account(reservations: Iterable[Reservation]) -> Counter[str]:
    held = Counter[str]()
    for each in reservations:
        if each.held_minor < 0:
            raise ViolationError("amount", f"{each.account_id} has a negative reservation")
        held[each.account_id] += each.held_minor
    return held


def _net_debit_minor(transaction: OfTransaction, account_id: str) -> int:
    net_minor = sum(
        ((each.from_account_id == account_id) - (each.to_account_id == account_id))
        * each.amount_minor
        for each in transaction.transfers
    )
    return max(net_minor, 0)


def _failed_payer(event: TransactionRejected | ShareReleased) -> str:
    if not 0 <= event.transfer_index < len(event.transfers):
        raise ViolationError("rejection", f"{_name(event)} is rejected for no transfer of its own")
    return event.transfers[event.transfer_index].from_account_id


def _check_shortfall(
    at: Context, event: TransactionRejected | ShareReleased, hold_id: str, terms: Terms | None
) -> None:
    payer = _failed_payer(event)
    if is_forced(terms):
        raise ViolationError("rejection", f"{_name(event)} is forced, but rejected for funds")
    if hold_id and payer == event.from_account_id:
        raise ViolationError("rejection", f"{_name(event)} is rejected for funds that are on hold")
    held_minor = 0
    if isinstance(event, ShareReleased):
        held_minor = _held_by_account(event.reservations)[payer]
    needed_minor = 1 if isinstance(terms, UpTo) else _net_debit_minor(event, payer)
    at.check_shortfall(payer, needed_minor - held_minor)


def _name(event: OfTransaction | _LaterEvent) -> str:
    return f"transaction {event.transaction_id} of {event.from_account_id}"
