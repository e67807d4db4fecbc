"""Audits clients' holds: each id reserves once, and one capture, void or expiry closes the hold."""

from collections import Counter

from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import AccountStatus, PlaceHold, VoidHold
from contracts.messages.events import (
    Event,
    HoldDeduplicated,
    HoldExpired,
    HoldPlaced,
    HoldRejected,
    HoldVoided,
    HoldVoidRejected,
    TransferForbidden,
)
from contracts.messages.queries import HoldStatus
from contracts.rejections import Rejection
from simulation.audit.books import Books, InvariantError, check, compare
from simulation.audit.journals import Position
from simulation.audit.phantoms import Phantoms, hold_name
from simulation.audit.records import Hold
from simulation.cases import HOLD_REPEATED, lost_race


class Holds:
    """Checks the events of holds, except their captures."""

    def __init__(self, books: Books, phantoms: Phantoms, cases: Counter[str]) -> None:
        self._books = books
        self._phantoms = phantoms
        self._cases = cases

    def place(self, command: PlaceHold, event: Event, position: Position) -> None:
        """Check the event that a request to place a hold caused, and record it."""
        key = account_id, hold_id = command.account_id, command.hold_id
        known = self._books.holds.get(key)
        terms = command.amount_minor, command.expires_at_ms
        if self._is_forbidden(command, known):
            compare(event, TransferForbidden())
            return
        account = self._books.accounts.get(account_id)
        if account is None or command.currency not in {None, account.opened.currency}:
            reason = Rejection.ACCOUNT_NOT_OWNED if account is None else Rejection.CURRENCY_MISMATCH
            compare(event, HoldRejected(*key, *terms, reason, command.memo))
            return
        if known is not None:
            first = known.command
            if (*terms, command.memo) == (
                first.amount_minor,
                first.expires_at_ms,
                first.memo,
            ):
                compare(event, HoldDeduplicated(*key, known.sequence, known.reason))
                self._cases[HOLD_REPEATED] += known.closed_sequence is not None
            else:
                conflict = Rejection.IDEMPOTENCY_CONFLICT
                compare(event, HoldRejected(*key, *terms, conflict, command.memo))
            return
        hold = self._books.holds[key] = Hold(command, position.sequence, position.at_ms)
        reasons = self._reasons(command, position)
        if isinstance(event, HoldRejected):
            compare(event, HoldRejected(*key, *terms, event.reason, command.memo))
            check(event.reason in reasons, f"the books justify only {reasons}")
            hold.status, hold.reason = HoldStatus.REJECTED, event.reason
            if event.reason is Rejection.INSUFFICIENT_FUNDS:
                self._phantoms.rejected(account_id, hold_name(hold_id), command.amount_minor)
            self._books.outcomes[f"hold: {event.reason.name.lower()}"] += 1
            return
        check(not reasons, f"expected a rejection for {reasons}")
        self._books.check_no_debit_vote(account_id)
        currency = account.opened.currency
        compare(event, HoldPlaced(*key, terms[0], currency, terms[1], command.memo))
        self._books.set_aside(account_id, position.sequence, held_minor=command.amount_minor)

    def _is_forbidden(self, command: PlaceHold | VoidHold, retried: Hold | None) -> bool:
        """Return whether the caller neither owns the account, nor did when it placed this hold."""
        caller, account_id = command.caller, command.account_id
        if caller is None or self._books.may_debit(caller, account_id):
            return False
        return retried is None or self._books.owner_at(account_id, retried.sequence) != caller.name

    def _reasons(self, command: PlaceHold, position: Position) -> set[Rejection]:
        """Return every reason to reject a new hold."""
        account, amount_minor = self._books.accounts[command.account_id], command.amount_minor
        reasons = {
            Rejection.EXPIRY_IN_PAST: 0 < command.expires_at_ms <= position.at_ms,
            Rejection.FROM_ACCOUNT_NOT_OPEN: account.settings.status != AccountStatus.OPEN,
            Rejection.INSUFFICIENT_FUNDS: amount_minor > account.available_minor,
            Rejection.BALANCE_LIMIT_EXCEEDED: account.held_minor + amount_minor > AMOUNT_MINOR_MAX,
        }
        return {reason for reason, applies in reasons.items() if applies}

    def void(self, command: VoidHold, event: Event, position: Position) -> None:
        """Check the event that a request to void a hold caused, and record it."""
        key = command.account_id, command.hold_id
        hold = self._books.holds.get(key)
        reason = self._books.why_closed(key)
        if self._is_forbidden(command, hold if reason is Rejection.HOLD_VOIDED else None):
            compare(event, TransferForbidden())
        elif hold is not None and reason is None:
            self._release(hold, event, HoldStatus.VOIDED, position)
        elif hold is not None and reason is Rejection.HOLD_VOIDED:
            compare(event, HoldDeduplicated(*key, hold.sequence, None))
        else:
            assert reason is not None
            compare(event, HoldVoidRejected(*key, reason))
            self._cases[lost_race("void", reason)] += 1

    def expired(self, event: HoldExpired, position: Position) -> None:
        """Check that an expired hold was open and due, and record it."""
        hold = self._books.holds.get((event.account_id, event.hold_id))
        if hold is None:
            raise InvariantError("a hold expired that was never placed")
        check(hold.is_due(position.at_ms), f"{hold.command} expired early")
        self._release(hold, event, HoldStatus.EXPIRED, position)

    def _release(self, hold: Hold, event: Event, status: HoldStatus, position: Position) -> None:
        command = hold.command
        check(hold.claimant is None, "a hold was released while its capture was undecided")
        currency = self._books.accounts[command.account_id].opened.currency
        kind = HoldVoided if status is HoldStatus.VOIDED else HoldExpired
        compare(event, kind(command.account_id, command.hold_id, command.amount_minor, currency))
        self._books.close_hold(hold, status, position.sequence, position.at_ms)
