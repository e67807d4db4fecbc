"""Checks maximum balances and spending limits, at the event that accepts a credit or a debit.

A limit may be set below what an account has or has spent, so exceeding one is no finding in itself:
only accepting more is. A payment that is in flight when a limit is set does not count against it.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

import numpy as np
from msgspec import Struct

from contracts.coordination import CREDIT_STEPS, Sides, Step
from contracts.identifiers import IdempotencyKey
from contracts.messages import events
from contracts.messages.batches import SentRange
from contracts.messages.commands import NO_LIMITS, CountedRefund, Limits, Period, Refund, is_forced
from ewallet.audit.batches import Batch, Changes
from ewallet.audit.books import Books
from ewallet.audit.context import Context
from ewallet.audit.findings import ViolationError
from ewallet.audit.payments.branches import FIRST_CREDITS, FIRST_DEBITS, PAYING
from ewallet.audit.payments.transactions import Transactions

_DAY_MS: Final = 86_400_000
_KEEPS_ROOM_FORMAT: Final = 10
"""The journal format from which a posted debit keeps its room until it is settled."""


class _Window(Struct):
    """What an account has spent in one UTC day or month."""

    number: int
    """Of days or months since 1970."""
    first_sequence: int
    spent_minor: int = 0


class _Account(Struct):
    """An account that has a limit."""

    account_id: str
    limits: Limits
    window: _Window | None = None
    reserved_minor: int = 0
    """Credits that were accepted, and are neither posted nor released."""
    unsettled_minor: int = 0
    """Debits that were posted, and may still be returned."""


class _Pending(Struct):
    """What an unfinished payment has counted."""

    debits: list[tuple[_Window, int]] = []
    credits: list[tuple[_Account, int]] = []
    unsettled: list[tuple[_Account, int]] = []


_Parts = list[tuple[_Window | None, int]]
"""The amounts by which a hold grew, oldest first, each with the window that counted it."""


class AccountLimits:
    """The limits of one partition's accounts. Methods that take an event raise ViolationError."""

    def __init__(self, books: Books, transactions: Transactions) -> None:
        self._books = books
        self._transactions = transactions
        self._accounts: dict[int, _Account] = {}
        """By number."""
        self._payments: dict[IdempotencyKey, _Pending] = {}
        self._holds: dict[tuple[str, str], _Parts] = {}
        self._sent = defaultdict[int, OrderedDict[int, tuple[_Account, int]]](OrderedDict)
        """The unsettled debits in outboxes, by receiver and offset."""

    def inherited_by(self, books: Books, transactions: Transactions) -> "AccountLimits":
        """Return the limits of the accounts in some books after a split, with what they spent."""
        part, numbers = AccountLimits(books, transactions), books.numbers
        kept = (each for each in self._accounts.values() if each.account_id in numbers)
        part._accounts = {numbers[each.account_id]: each for each in kept}
        part._holds = {key: parts for key, parts in self._holds.items() if key[0] in numbers}
        return part

    def change(self, account_id: str, limits: Limits) -> None:
        """Set an open account's limits. What is spent is kept if the period stays the same."""
        number = self._books.numbers[account_id]
        account = self._accounts.setdefault(number, _Account(account_id, limits))
        old, new = account.limits.spending, limits.spending
        if old is None or new is None or old.per is not new.per:
            account.window = None
        account.limits = limits
        if limits == NO_LIMITS:
            del self._accounts[number]

    def take(self, at: Context, event: events.Event) -> None:
        """Check an event that has passed all other checks, before it is booked."""
        match event:
            case events.TransferCompleted():
                self._debit(at, event.from_account_id, event.amount_minor)
                self._credit(at, event.to_account_id, event.amount_minor)
            case events.CreditApplied():
                self._credit(at, event.to_account_id, event.amount_minor)
            case events.TransferSent() | events.TransferReturned() | events.OutboxSettled():
                self._take_outbox(at, event)
            case events.StepTaken() | events.TransferFinished():
                self._step(at, event)
            case events.HoldPlaced():
                self._place(at, event)
            case events.HoldVoided() | events.HoldExpired():
                self._release(event.account_id, event.hold_id, event.amount_minor)
            case _:
                self._take_transaction(at, event)

    def _take_outbox(
        self,
        at: Context,
        event: events.TransferSent | events.TransferReturned | events.OutboxSettled,
    ) -> None:
        sent = self._sent[event.receiver]
        if isinstance(event, events.OutboxSettled):
            while sent and next(iter(sent)) < event.end_offset:
                _, (payer, amount_minor) = sent.popitem(last=False)
                payer.unsettled_minor -= amount_minor
            return
        account = self._find(event.from_account_id)
        if account is None:
            return
        if isinstance(event, events.TransferSent):
            self._debit(at, event.from_account_id, event.amount_minor)
            self._send(account, event.receiver, event.offset, event.amount_minor)
        elif account.window and account.window.first_sequence <= event.debit_sequence:
            account.window.spent_minor -= event.amount_minor  # its settlement follows at once

    def _send(self, account: _Account, receiver: int, offset: int, amount_minor: int) -> None:
        account.unsettled_minor += amount_minor
        self._sent[receiver][offset] = account, amount_minor

    def _step(self, at: Context, event: events.StepTaken | events.TransferFinished) -> None:
        key = event.from_account_id, event.transaction_id
        if isinstance(event, events.TransferFinished):
            self._end(key, has_failed=event.reason is not None)
        elif event.step in FIRST_DEBITS:
            self._debit(at, event.from_account_id, event.amount_minor, key)
            if event.step is Step.DEBIT:
                self._keep_room(event.from_account_id, event.amount_minor, key)
        elif event.step in FIRST_CREDITS:
            self._credit(at, event.to_account_id, event.amount_minor)
            if event.step not in PAYING:
                self._reserve(event.to_account_id, event.amount_minor, key)
        elif event.step in CREDIT_STEPS:
            self._end(key, has_failed=event.step not in PAYING)

    def _take_transaction(self, at: Context, event: events.Event) -> None:
        match event:
            case events.TransactionCompleted():
                self._accept(at, event, Sides.BOTH, None)
                self._capture(event)
            case events.TransactionBegun() | events.ShareReserved():
                key = event.from_account_id, event.transaction_id
                self._accept(at, self._transactions.begun(key), event.sides, key)
            case events.SharePosted():
                self._end((event.from_account_id, event.transaction_id), has_failed=False)
                self._capture(event)
            case events.ShareReleased():
                self._end((event.from_account_id, event.transaction_id), has_failed=True)
            case _:
                pass

    def _accept(
        self,
        at: Context,
        transaction: events.TransactionCompleted | events.TransactionBegun,
        sides: Sides,
        key: IdempotencyKey | None,
    ) -> None:
        """Check the net changes on some sides of a share. With a `key`, they are only reserved."""
        changes = Counter[str]()
        for each in transaction.transfers:
            changes[each.from_account_id] -= each.amount_minor
            changes[each.to_account_id] += each.amount_minor
        for account_id, change_minor in changes.items():
            if change_minor > 0 and sides & Sides.CREDITS:
                restored_minor = _restored_minor(transaction, account_id)
                self._credit(at, account_id, change_minor - restored_minor)
                if key is not None:
                    self._reserve(account_id, change_minor, key)
            elif change_minor < 0 and sides & Sides.DEBITS and self._find(account_id):
                exempted_minor = self._transactions.exempted_minor(transaction, account_id)
                spent_minor = max(-change_minor - exempted_minor, 0)
                self._debit(
                    at, account_id, spent_minor, key, may_exceed=is_forced(transaction.terms)
                )

    def _end(self, key: IdempotencyKey, *, has_failed: bool) -> None:
        if (pending := self._payments.pop(key, None)) is None:
            return
        for account, amount_minor in pending.credits:
            account.reserved_minor -= amount_minor
        for account, amount_minor in pending.unsettled:
            account.unsettled_minor -= amount_minor
        for window, amount_minor in pending.debits if has_failed else ():
            window.spent_minor -= amount_minor

    # --- holds ---

    def _place(self, at: Context, event: events.HoldPlaced) -> None:
        """Check a hold. It needs only the allowance that the one it replaces does not pass on."""
        account = self._find(event.account_id)
        window = _window_at(account, at) if account else None
        parts: _Parts = []
        increase_minor = event.amount_minor
        if old := event.replaced:
            parts = self._holds.pop((event.account_id, old.hold_id), [])
            if isinstance(event, events.HoldReplaced):
                increase_minor -= old.amount_minor
            else:  # as in format 9: what other windows have counted is counted again
                parts = [part for part in parts if part[0] is window]
                increase_minor -= sum(amount_minor for _, amount_minor in parts)
        if increase_minor > 0:
            self._debit(at, event.account_id, increase_minor)
            parts.append((window, increase_minor))
        else:
            _release_parts(parts, -increase_minor)
        if window is not None:
            self._holds[event.account_id, event.hold_id] = parts

    def _capture(self, event: events.TransactionCompleted | events.SharePosted) -> None:
        if (capture := event.capture) is not None:
            rest_minor = capture.held_minor - capture.captured_minor
            self._release(event.from_account_id, capture.hold_id, rest_minor)

    def _release(self, account_id: str, hold_id: str, unspent_minor: int) -> None:
        _release_parts(self._holds.pop((account_id, hold_id), []), unspent_minor)

    # --- the two limits ---

    def _find(self, account_id: str) -> _Account | None:
        return self._accounts.get(self._books.numbers.get(account_id, -1))

    def _debit(
        self,
        at: Context,
        account_id: str,
        amount_minor: int,
        key: IdempotencyKey | None = None,
        *,
        may_exceed: bool = False,
    ) -> None:
        """Check and count a debit. With a `key`, it stops counting if that payment fails."""
        account = self._find(account_id)
        if account is None or (window := _window_at(account, at)) is None:
            return
        excess_minor = _overspent_minor(account, at, amount_minor)
        if excess_minor and not may_exceed:
            detail = f"{account_id} passes its spending limit by {excess_minor} minor units"
            raise ViolationError("limit", detail)
        window.spent_minor += amount_minor
        if key is not None:
            self._payments.setdefault(key, _Pending()).debits.append((window, amount_minor))

    def _credit(self, at: Context, account_id: str, amount_minor: int) -> None:
        account = self._find(account_id)
        if account and (excess_minor := self._overfilled_minor(account, at, amount_minor)):
            detail = f"{account_id} passes its maximum balance by {excess_minor} minor units"
            raise ViolationError("limit", detail)

    def _reserve(self, account_id: str, amount_minor: int, key: IdempotencyKey) -> None:
        if account := self._find(account_id):
            account.reserved_minor += amount_minor
            self._payments.setdefault(key, _Pending()).credits.append((account, amount_minor))

    def _keep_room(self, account_id: str, amount_minor: int, key: IdempotencyKey) -> None:
        if account := self._find(account_id):
            account.unsettled_minor += amount_minor
            self._payments.setdefault(key, _Pending()).unsettled.append((account, amount_minor))

    def _overfilled_minor(self, account: _Account, at: Context, amount_minor: int) -> int:
        """Return by how much a credit would pass the maximum balance; 0 if it wouldn't."""
        max_minor = account.limits.max_balance_minor
        if max_minor is None or amount_minor <= 0:
            return 0
        posted_minor = self._books.posted_minor[self._books.numbers[account.account_id]]
        if at.journal_format >= _KEEPS_ROOM_FORMAT:
            posted_minor += account.unsettled_minor
        return max(posted_minor + account.reserved_minor + amount_minor - max_minor, 0)

    # --- batches ---

    def allow(self, at: Context, changes: Changes) -> bool:
        """Return whether a batch's sums are within all limits, whatever its order."""
        return not any(
            _overspent_minor(account, at, paid) or self._overfilled_minor(account, at, received)
            for account, paid, received in self._limited(changes)
        )

    def count(self, at: Context, changes: Changes) -> None:
        """Count the debits of a batch that is allowed."""
        for account, paid_minor, _ in self._limited(changes):
            if window := _window_at(account, at):
                window.spent_minor += paid_minor

    def send(self, batch: Batch, ranges: Iterable[SentRange]) -> None:
        """Keep room for the debits that an allowed batch puts into outboxes."""
        for receiver, first_offset, rows in ranges:
            payers = batch.numbers[batch.columns.payers[rows]].tolist()
            debits = zip(payers, batch.columns.amounts_minor[rows].tolist(), strict=True)
            for offset, (number, amount_minor) in enumerate(debits, first_offset):
                if account := self._accounts.get(number):
                    self._send(account, receiver, offset, amount_minor)

    def _limited(self, changes: Changes) -> Iterator[tuple[_Account, int, int]]:
        columns = changes.numbers, changes.paid_minor, changes.received_minor
        for number, paid, received in zip(*(each.tolist() for each in columns), strict=True):
            if account := self._accounts.get(number):
                yield account, paid, received


def _restored_minor(
    transaction: events.TransactionCompleted | events.TransactionBegun, account_id: str
) -> int:
    """Return how much of an account's credits needs no room, because it is refunded."""
    terms = transaction.terms
    if not isinstance(terms, Refund):
        return 0
    amounts = {
        index: each.amount_minor
        for index, each in enumerate(transaction.transfers)
        if each.to_account_id == account_id
    }
    received_minor = terms.received_minor[max(amounts)] if isinstance(terms, CountedRefund) else 0
    return max(sum(amounts.values()) - received_minor, 0)


def _release_parts(parts: _Parts, released_minor: int) -> None:
    """Take an amount off a hold, the newest part first."""
    while parts and released_minor > 0:
        window, amount_minor = parts.pop()
        if window is not None:
            window.spent_minor -= min(amount_minor, released_minor)
        if amount_minor > released_minor:
            parts.append((window, amount_minor - released_minor))
        released_minor -= amount_minor


def _window_at(account: _Account, at: Context) -> _Window | None:
    """Return the window of an event, opening it if necessary; None without a spending limit."""
    if (limit := account.limits.spending) is None:
        return None
    number = window_number(limit.per, at.at_ms)
    if account.window is None or account.window.number < number:
        account.window = _Window(number, at.sequence)
    return account.window


def window_number(period: Period, at_ms: int) -> int:
    """Return the number of UTC days or months from 1970 to a time, Unix ms."""
    day = at_ms // _DAY_MS
    return _month_of(day) if period is Period.MONTH else day


@lru_cache(maxsize=4)
def _month_of(day: int) -> int:
    return int(np.datetime64(day, "D").astype("datetime64[M]").astype(np.int64))


def _overspent_minor(account: _Account, at: Context, amount_minor: int) -> int:
    """Return by how much a debit would pass the spending limit; 0 if it wouldn't."""
    limit, window = account.limits.spending, _window_at(account, at)
    if limit is None or window is None or amount_minor <= 0:
        return 0
    return max(window.spent_minor + amount_minor - limit.amount_minor, 0)
