"""The rules that every event must satisfy, given all events before it in causal order."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import numpy as np

from contracts.arrays import Numbers
from contracts.assets import ASSET_PARTITION
from contracts.coordination import Step
from contracts.messages import events
from contracts.messages.batches import ReceivedRange, SentRange, sent_ranges
from contracts.messages.commands import NO_LIMITS, AccountStatus, Caller, Limits, is_forced
from contracts.messages.frames import DecidedBatch
from contracts.money import asset_currency, currency_code
from contracts.partitions import COORDINATOR
from contracts.postings import IN_TRANSIT, Postings
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from contracts.slot_map import SlotMap
from ewallet.audit import batches
from ewallet.audit.books import Books, split_books
from ewallet.audit.context import Context, check_amount
from ewallet.audit.findings import ViolationError
from ewallet.audit.payments.branches import FIRST_DEBITS, Branches
from ewallet.audit.payments.content import content_of
from ewallet.audit.payments.holds import Holds
from ewallet.audit.payments.limits import AccountLimits
from ewallet.audit.payments.outboxes import Debit, Debits, Outboxes
from ewallet.audit.payments.refunds import Refunds
from ewallet.audit.payments.transactions import Transactions
from ewallet.audit.privileges import Grant, LiftedLimits

COORDINATOR_EVENTS: Final = frozenset(
    {
        events.CoordinationBegun,
        events.StepResponseRecorded,
        events.CoordinationTimedOut,
    }
)
_IN_EVERY_JOURNAL: Final = (events.EpochOpened, events.FormatRaised, events.TimestampClosed)
WITHOUT_EFFECT: Final = frozenset(
    {
        *_IN_EVERY_JOURNAL,
        events.AccountOpenDeduplicated,
        events.AccountOpenRejected,
        events.AccountChangeRejected,
        events.AssetDefinitionDeduplicated,
        events.AssetDefinitionRejected,
        events.TransferForbidden,
        events.TransferDeduplicated,
        events.TransferDeferred,
        events.TransferAwaited,
        events.HoldDeduplicated,
        events.HoldVoidRejected,
    }
)
"""The events that change nothing."""

_FirstDebit = events.TransferCompleted | events.TransferSent | events.TransferStarted
_DEBITS: Final = frozenset(
    {
        events.TransferCompleted,
        events.TransferSent,
        events.TransferStarted,
        events.TransactionCompleted,
        events.TransactionBegun,
    }
)
_OTHER_REQUESTS: Final = frozenset(
    {
        events.AccountOpened,
        events.AccountChanged,
        events.AssetDefined,
        events.HoldPlaced,
        events.HoldReplaced,
        events.HoldVoided,
    }
)


class Rules:
    """Checks and books events. Methods raise ViolationError, or MissingCauseError to wait."""

    def __init__(self, slots: SlotMap, refunds: Refunds) -> None:
        self._currencies: dict[str, str] = {}
        """By code."""
        self._assets: set[str] = set()
        self._holds, self._refunds = Holds(), refunds
        self._limits: dict[int, AccountLimits] = {}
        """Only for the partitions in which an account has had a limit."""
        self._start_under(slots)

    def _start_under(self, slots: SlotMap) -> None:
        """Put a slot map in force, with nothing in flight and all offsets at 0."""
        self._slots, holds = slots, self._holds
        self._outboxes, self._branches = Outboxes(), Branches(slots)
        self._transactions = transactions = Transactions(slots, holds, self._refunds)
        self.checks: Mapping[type, Callable[[Context, Any], None]] = {
            events.PartitionSplit: _reject_split,
            events.AccountOpened: self._open,
            events.AccountChanged: self._change,
            events.AssetDefined: self._define,
            events.TransferCompleted: self._begin_debit,
            events.TransferRejected: self._reject,
            events.TransferSent: self._send,
            events.CreditApplied: self._receive,
            events.CreditRejected: self._receive,
            events.TransferReturned: self._outboxes.take_back,
            events.OutboxSettled: self._outboxes.settle,
            events.TransferStarted: self._start,
            events.StepTaken: self._step,
            events.StepRejected: self._step,
            events.TransferFinished: self._step,
            events.CoordinationBegun: self._branches.coordinate,
            events.StepResponseRecorded: self._branches.record,
            events.CoordinationTimedOut: self._branches.record,
            events.TransactionCompleted: transactions.complete,
            events.TransactionRejected: transactions.reject,
            events.TransactionBegun: transactions.begin,
            events.ShareReserved: transactions.reserve,
            events.SharePosted: transactions.post,
            events.ShareReleased: transactions.release,
            events.TransactionFinished: transactions.finish,
            events.HoldPlaced: holds.place,
            events.HoldReplaced: holds.place,
            events.HoldRejected: holds.reject,
            events.HoldVoided: holds.void,
            events.HoldExpired: holds.expire,
        }
        """What is checked before an event is booked."""

    def in_transit_minor(self) -> Counter[str]:
        """Return, by currency, the money in the transfers and transactions that are in flight."""
        sums = Counter[str]()
        for part in (self._outboxes, self._branches, self._transactions):
            sums.update(part.in_transit_minor())
        return sums

    def take(self, at: Context, event: events.Event) -> None:
        """Check and book a journal's next event."""
        kind = type(event)
        is_coordinator = at.books.partition == COORDINATOR
        if kind in _IN_EVERY_JOURNAL or (kind in WITHOUT_EFFECT and not is_coordinator):
            return
        if is_coordinator != (kind in COORDINATOR_EVENTS):
            raise ViolationError("encoding", f"{kind.__name__} does not belong in this journal")
        self.checks[kind](at, event)
        if self._limits and (limits := self._limits.get(at.partition)):
            limits.take(at, event)
        _check_postings(at.books, event, at.books.apply(event))
        if kind in _DEBITS:
            # A begun transaction is authorised by the caller that it names, not by its frame's.
            _count(
                at, event.caller if type(event) is events.TransactionBegun else at.caller, debits=1
            )
        elif kind in _OTHER_REQUESTS:
            _count(at, at.caller, others=1)
            if isinstance(event, events.AccountOpened | events.AccountChanged):
                self._set_limits(at, event)

    def split(self, all_books: Iterable[Books], slots: SlotMap) -> list[Books]:
        """Check the split that leads to `slots`, and return the books after it."""
        parts = self._outboxes, self._branches, self._transactions
        if count := sum(part.in_flight_count() for part in parts):
            raise ViolationError("split", f"the wallet is split with payments in flight ({count})")
        self._start_under(slots)
        after = split_books(all_books, slots)
        self._limits = {
            books.partition: limits.inherited_by(books, self._transactions)
            for books in after
            if (limits := self._limits.get(books.partition % slots.former_counts[-1]))
        }
        return after

    # --- accounts and assets ---

    def _open(self, at: Context, event: events.AccountOpened) -> None:
        if self._slots.partition_of(event.account_id) != at.partition:
            raise ViolationError("account", f"{event.account_id} belongs to another partition")
        if event.overdraft_limit_minor < 0:
            raise ViolationError("limit", f"{event.account_id} has a negative overdraft limit")
        self._check_decimals(event.currency)
        if event.overdraft_limit_minor:
            _grant(at, event, event.currency, event.overdraft_limit_minor)

    def _change(self, at: Context, event: events.AccountChanged) -> None:
        at.check_owner(event.account_id, at.caller)
        books = at.books
        number = books.number_of(event.account_id)
        posted_minor, held_minor = books.posted_minor[number], books.held_minor[number]
        if event.status is AccountStatus.CLOSED and (posted_minor or held_minor):
            raise ViolationError("account", f"{event.account_id} is closed with a balance")
        if event.overdraft_limit_minor < books.limit_minor[number]:
            _check_limit(books, event.account_id, number, event.overdraft_limit_minor)
        kept_minor = books.limit_minor[number] if event.owner == books.owners[number] else 0
        if (granted_minor := event.overdraft_limit_minor - kept_minor) > 0:
            _grant(at, event, books.currency(number), granted_minor)
        before = books.limits.get(number, NO_LIMITS)
        if _is_lifted(before, event.limits):
            place = at.at_ms, at.partition, at.sequence
            account = event.account_id, books.currency(number)
            for privileges in at.privileges:
                privileges.lift(LiftedLimits(*place, *account, before, event.limits, at.caller))

    def _set_limits(self, at: Context, event: events.AccountOpened | events.AccountChanged) -> None:
        if at.partition not in self._limits:
            if event.limits == NO_LIMITS:
                return
            self._limits[at.partition] = AccountLimits(at.books, self._transactions)
        self._limits[at.partition].change(event.account_id, event.limits)

    def _define(self, at: Context, event: events.AssetDefined) -> None:
        if at.partition != ASSET_PARTITION or event.code in self._assets:
            raise ViolationError("currency", f"the asset {event.code} is defined a second time")
        self._assets.add(event.code)
        self._check_decimals(asset_currency(event.code, event.decimals))

    def _check_decimals(self, currency: str) -> None:
        known = self._currencies.setdefault(currency_code(currency), currency)
        if known != currency:
            raise ViolationError("currency", f"{currency} and {known} have different decimals")

    # --- transfers ---

    def _begin_debit(self, at: Context, event: _FirstDebit) -> None:
        check_amount(event.amount_minor)
        if event.from_account_id == event.to_account_id:
            raise ViolationError("account", f"{event.from_account_id} pays itself")
        at.check_payer(event.from_account_id, at.caller)
        at.consume(event.from_account_id, event.transaction_id)

    def _reject(self, at: Context, event: events.TransferRejected) -> None:
        if event.reason is Rejection.INSUFFICIENT_FUNDS:
            at.check_shortfall(event.from_account_id, event.amount_minor)
        if event.reason not in KEY_NOT_CONSUMED:
            at.consume(event.from_account_id, event.transaction_id)

    def _send(self, at: Context, event: events.TransferSent) -> None:
        self._begin_debit(at, event)
        if not at.partition != event.receiver == self._slots.partition_of(event.to_account_id):
            raise ViolationError(
                "outbox", f"{event.to_account_id} is not in the outbox's partition"
            )
        debit = Debit(content_of(event), at.sequence)
        self._outboxes.send(at, event.receiver, event.offset, debit)

    def _receive(self, at: Context, event: events.CreditApplied | events.CreditRejected) -> None:
        self._outboxes.receive(at, event)
        if isinstance(event, events.CreditRejected):
            _check_payee_reason(event.reason)

    def _start(self, at: Context, event: events.TransferStarted) -> None:
        self._begin_debit(at, event)
        if self._slots.partition_of(event.to_account_id) == at.partition:
            raise ViolationError("protocol", "a transfer within one partition takes steps")
        self._branches.start(at, event)

    def _step(
        self, at: Context, event: events.StepTaken | events.StepRejected | events.TransferFinished
    ) -> None:
        transfer, books = self._branches.step(at, event), at.books
        payer, amount_minor = event.from_account_id, transfer.content.amount_minor
        if isinstance(event, events.StepRejected):
            _check_payee_reason(event.reason)
        elif isinstance(event, events.TransferFinished):
            if event.reason is Rejection.INSUFFICIENT_FUNDS:
                at.check_shortfall(payer, amount_minor)
            if Step.PREPARE_DEBIT in transfer.payer_steps[:-1]:
                del books.prepared_minor[books.number_of(payer)]
        elif event.step in FIRST_DEBITS:
            at.check_payer(payer, None)  # its caller was checked at the start
            if event.step is Step.PREPARE_DEBIT:
                number = books.number_of(payer)
                if number in books.prepared_minor:
                    raise ViolationError("protocol", f"{payer} votes while it is locked")
                books.prepared_minor[number] = amount_minor
                _check_limit(books, payer, number, books.limit_minor[number])

    # --- batches ---

    def take_batch(self, at: Context, part: batches.Part, batch: batches.Batch) -> bool:
        """Check and book a batch. Return False and change nothing if its events need a look."""
        books = at.books
        changes = batches.changes_of(books, batch)
        if changes is None or not batches.may_receive(books, changes):
            return False
        if (limits := self._limits.get(at.partition)) and not limits.allow(at, changes):
            return False
        if isinstance(part, ReceivedRange):
            is_taken = (
                Rejection.INSUFFICIENT_FUNDS not in part.outcomes.codes
                and self._outboxes.receive_range(at, part, batch.columns)
            )
        else:
            is_taken = batches.may_pay(books, batch, changes) and self._decide(at, part, batch)
        if is_taken:
            batches.post(books, batch, changes)
            if limits:
                limits.count(at, changes)
                if isinstance(part, DecidedBatch):
                    limits.send(batch, sent_ranges(part.outcomes))
        return is_taken

    def _decide(self, at: Context, decided: DecidedBatch, batch: batches.Batch) -> bool:
        """Fill the outboxes and consume the keys, unless a transfer is in the wrong place."""
        ids, payers, payees, _, transaction_ids = batch.columns
        if ranges := sent_ranges(decided.outcomes):
            homes = self._slots.partitions_of(ids)[payees]
            if not all(self._continues_outbox(at.partition, each, homes) for each in ranges):
                return False
        for receiver, offset, rows in ranges:
            debits = Debits(batch.transfers, batch.columns, rows, at.sequence)
            self._outboxes.send(at, receiver, offset, debits)
        rows = np.flatnonzero(batch.consumes_key)
        at.keys.add_columns(
            at.partition, ids.take(payers[rows]), transaction_ids.take(rows), at.sequence + rows
        )
        if debit_count := int(np.count_nonzero(batch.debits.posted_minor)):
            _count(at, at.caller, debits=debit_count)
        return True

    def _continues_outbox(self, sender: int, sent: SentRange, homes: Numbers) -> bool:
        return (
            sent.receiver != sender
            and bool((homes[sent.rows] == sent.receiver).all())
            and sent.first_offset == self._outboxes.next_offset(sender, sent.receiver)
        )


def _reject_split(_at: Context, _event: events.PartitionSplit) -> None:
    """A split that has a frame of its own goes to `Rules.split` instead."""
    raise ViolationError("split", "a split shares its frame with other events")


def _count(at: Context, caller: Caller | None, *, debits: int = 0, others: int = 0) -> None:
    for privileges in at.privileges:
        privileges.add_requests(caller, at.at_ms, debits, others)


def _grant(
    at: Context,
    event: events.AccountOpened | events.AccountChanged,
    currency: str,
    granted_minor: int,
) -> None:
    place = at.at_ms, at.partition, at.sequence
    account = event.account_id, currency, event.owner
    grant = Grant(event.overdraft_limit_minor, *place, granted_minor, *account, at.caller)
    for privileges in at.privileges:
        privileges.grants.add(grant, granted_minor)


def _is_lifted(before: Limits, after: Limits) -> bool:
    """Return whether a limit is raised or removed, or restarts at 0 with another period."""
    if before.max_balance_minor is not None and (
        after.max_balance_minor is None or after.max_balance_minor > before.max_balance_minor
    ):
        return True
    if before.spending is None:
        return False
    if after.spending is None or after.spending.per is not before.spending.per:
        return True
    return after.spending.amount_minor > before.spending.amount_minor


def _check_postings(books: Books, event: events.Event, postings: Postings) -> None:
    """Check the accounts that an event has posted to."""
    for posting in postings:
        if (account_id := posting.account_id) is not IN_TRANSIT:
            number = books.numbers[account_id]
            if books.statuses[number] == AccountStatus.CLOSED:
                raise ViolationError("account", f"{account_id} is used although it is closed")
            if posting.posted_minor < posting.held_minor:
                try:
                    _check_limit(books, account_id, number, books.limit_minor[number])
                except ViolationError:
                    if not _may_leave_below_limit(event, postings, account_id):
                        raise


def _may_leave_below_limit(event: events.Event, postings: Postings, account_id: str) -> bool:
    """Return whether an event is a forced debit of an account, or takes none of its funds.

    So an account that is below its limit can still pay what it had set aside, or pass money on.
    """
    if isinstance(event, events.TransactionCompleted | events.TransactionBegun) and (
        is_forced(event.terms) and event.from_account_id == account_id
    ):
        return True
    own = (each for each in postings if each.account_id == account_id)
    return sum(each.posted_minor - each.held_minor for each in own) >= 0


def _check_limit(books: Books, account_id: str, number: int, limit_minor: int) -> None:
    set_aside_minor = books.held_minor[number] + books.prepared_minor.get(number, 0)
    excess_minor = set_aside_minor - books.posted_minor[number] - limit_minor
    if excess_minor > 0 or limit_minor < 0:
        detail = f"{account_id} passes its overdraft limit by {excess_minor} minor units"
        raise ViolationError("limit", detail)


def _check_payee_reason(reason: Rejection) -> None:
    if reason is Rejection.INSUFFICIENT_FUNDS:
        raise ViolationError("rejection", "a credit is rejected for funds")
