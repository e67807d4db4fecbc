"""Clients' holds: funds reserved on one account until they are captured, voided or expire.

                          ┌─ a transaction names it and completes ─▶ CAPTURED
    PlaceHold ─▶ OPEN ────┼─ VoidHold ─────────────────────────────▶ VOIDED
        └▶ REJECTED       └─ its time comes ───────────────────────▶ EXPIRED

While a cross-partition capture is undecided, whatever else would close the hold waits. Only open
holds are in memory. A closed or rejected one is a record in the idempotency store, whose reason is
the rejection, or what a later capture is told.

A hold stays open past its time if more expire at once than fit in a group, or if its capture is
undecided. A rejection that such an overdue hold may have caused waits until the hold is closed.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from itertools import chain, islice
from typing import Final

from msgspec import Struct, msgpack

from contracts.accounts import Accounts
from contracts.limits import ACCOUNT_HOLDS_MAX, PARTITION_HOLDS_MAX
from contracts.messages.commands import AccountStatus, PlaceHold, VoidHold
from contracts.messages.events import (
    Event,
    HoldDeduplicated,
    HoldEvent,
    HoldExpired,
    HoldPlaced,
    HoldRejected,
    HoldVoided,
    HoldVoidRejected,
    TransferForbidden,
)
from contracts.postings import transaction_postings
from contracts.rejections import HOLD_ID_NOT_CONSUMED, Rejection
from writer.core.funds import Funds
from writer.core.idempotency import IdempotencyRecord, IdempotencyStore
from writer.core.ownership import OwnerCount, Owners
from writer.core.rules import Awaits, AwaitsExpiries, AwaitsHold, Blocked

HoldKey = tuple[str, str]
"""(account id, hold id)."""

_CLOSED: Final = frozenset({Rejection.HOLD_CAPTURED, Rejection.HOLD_VOIDED, Rejection.HOLD_EXPIRED})
_CHUNK_HOLDS: Final = 1_024


class Hold(Struct, frozen=True, array_like=True):
    """An open hold."""

    placed: HoldPlaced
    sequence: int


class Holds:
    """The holds of one partition's accounts."""

    def __init__(  # noqa: PLR0917  # the parts of a partition
        self,
        accounts: Accounts,
        outcomes: IdempotencyStore,
        owners: Owners,
        funds: Funds,
        woken: list[Awaits],
        owner_holds_max: int,
    ) -> None:
        self._accounts = accounts
        self._outcomes = outcomes
        self._owners = owners
        self._funds = funds
        self._wake = woken.append
        self.open: dict[HoldKey, Hold] = {}
        self.expiring_count = 0
        """Number of open holds that have an expiry time. Ticks run while there are any."""
        self._counts = Counter[str]()
        """Open holds by account id."""
        self._owner_counts = OwnerCount(owner_holds_max)
        self._capturing: set[HoldKey] = set()
        self._expiries: list[tuple[int, HoldKey]] = []
        """A heap of expiry times, Unix ms, with lazy deletion."""
        self._overdue_captures: dict[str, dict[str, None]] = {}
        """By account id, the ids of holds that left the heap while their capture was undecided."""
        self.due_ms = 0
        """The time of the group or batch that is being decided, Unix ms."""

    # --- decide ---

    def may_expire(self, at_ms: int) -> bool:
        """Return False if `expired` is certain to return no events at this time."""
        return bool(self._expiries) and self._expiries[0][0] <= at_ms

    def expired(self, at_ms: int, count_max: int) -> list[Event]:
        """Return the events that end expired holds. Evolve them before anything is decided."""
        self.due_ms = at_ms
        events: dict[HoldKey, Event] = {}
        while self.may_expire(at_ms) and len(events) < count_max:
            _, key = heappop(self._expiries)
            if key in self._capturing:
                self._overdue_captures.setdefault(key[0], {})[key[1]] = None
            elif key in self.open:
                placed = self.open[key].placed
                events[key] = HoldExpired(*key, placed.amount_minor, placed.currency)
            if not self.may_expire(at_ms):
                self._wake(AwaitsExpiries())
        return [*events.values()]

    def overdue(self, account_id: str) -> Awaits | None:
        """Return what a rejection must wait for, if the account may have an overdue hold."""
        if account_id in self._counts and self.may_expire(self.due_ms):
            return AwaitsExpiries()
        hold_ids = self._overdue_captures.get(account_id)
        return AwaitsHold(account_id, next(iter(hold_ids))) if hold_ids else None

    def decide_place(self, command: PlaceHold) -> Event | Blocked | Awaits:
        """Decide a request to place a hold. A former owner can only retry one."""
        key = command.account_id, command.hold_id
        if not self._owners.is_here(command.account_id):
            return _rejected(command, Rejection.WRONG_PARTITION)
        record = self._record(key)
        if not self._owners.may_debit(command.caller, command.account_id) and not (
            record and self._owners.owned_at(command.caller, key[0], record.first_sequence)
        ):
            return TransferForbidden()
        if reason := self._check_account(command):
            return _rejected(command, reason)
        if record is None:
            return self._decide_new(command)
        if record.content != self._content(command):
            return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
        reason = None if record.reason in _CLOSED else record.reason
        return HoldDeduplicated(*key, record.first_sequence, reason)

    def decide_void(self, command: VoidHold) -> Event | Awaits:
        """Decide a request to void a hold. A former owner can only retry one."""
        key = command.account_id, command.hold_id
        if not self._owners.is_here(command.account_id):
            return HoldVoidRejected(*key, Rejection.WRONG_PARTITION)
        may_debit = self._owners.may_debit(command.caller, command.account_id)
        record = self._record(key)
        if (
            record is not None
            and record.reason is Rejection.HOLD_VOIDED
            and (may_debit or self._owners.owned_at(command.caller, key[0], record.first_sequence))
        ):
            return HoldDeduplicated(*key, record.first_sequence, None)
        if not may_debit:
            return TransferForbidden()
        found = self.find(key)
        if isinstance(found, HoldPlaced):
            return HoldVoided(*key, found.amount_minor, found.currency)
        return HoldVoidRejected(*key, found) if isinstance(found, Rejection) else found

    def find(self, key: HoldKey) -> HoldPlaced | Rejection | AwaitsHold:
        """Return the hold if it may be closed now. Otherwise return the rejection, or the wait."""
        hold = self.open.get(key)
        if hold is None:
            record = self._record(key)
            reason = None if record is None else record.reason
            return reason if reason and reason in _CLOSED else Rejection.HOLD_NOT_FOUND
        # An expired hold is still open if its group had more expiries than fit.
        if key in self._capturing or 0 < hold.placed.expires_at_ms <= self.due_ms:
            return AwaitsHold(*key)
        return hold.placed

    def _check_account(self, command: PlaceHold) -> Rejection | None:
        """Check that the account exists in the hold's currency. A failure leaves the id free."""
        number = self._accounts.numbers.get(command.account_id)
        if number is None:
            return Rejection.ACCOUNT_NOT_OWNED
        is_same = command.currency in {None, self._accounts.currency(number)}
        return None if is_same else Rejection.CURRENCY_MISMATCH

    def _decide_new(self, command: PlaceHold) -> Event | Blocked | Awaits:
        accounts, amount_minor = self._accounts, command.amount_minor
        number = accounts.numbers[command.account_id]
        if accounts.status(number) is not AccountStatus.OPEN:
            return _rejected(command, Rejection.FROM_ACCOUNT_NOT_OPEN)
        # No transaction id has a space, so a waiting hold is never mistaken for a transfer.
        failure = self._funds.check(number, (f"hold {command.hold_id}", amount_minor))
        if failure is not None:
            return _rejected(command, failure) if isinstance(failure, Rejection) else failure
        if 0 < command.expires_at_ms <= self.due_ms:
            return _rejected(command, Rejection.EXPIRY_IN_PAST)
        if (
            self._counts[command.account_id] >= ACCOUNT_HOLDS_MAX
            or len(self.open) >= PARTITION_HOLDS_MAX
            or self._owner_counts.is_full(accounts.current_owner(number))
        ):
            if self.may_expire(self.due_ms):
                return AwaitsExpiries()
            return self.overdue(command.account_id) or _rejected(command, Rejection.TOO_MANY_HOLDS)
        return HoldPlaced(
            command.account_id,
            command.hold_id,
            amount_minor,
            accounts.currency(number),
            command.expires_at_ms,
            command.reference,
        )

    def _record(self, key: HoldKey) -> IdempotencyRecord | None:
        """Return what is known of a hold id. An open hold has no reason."""
        hold = self.open.get(key)
        if hold is None:
            return self._outcomes.get(self._outcomes.hold_fingerprint(*key))
        return IdempotencyRecord(hold.sequence, self._content(hold.placed), None)

    def _content(self, hold: PlaceHold | HoldPlaced | HoldRejected) -> bytes:
        return self._outcomes.content_of(hold.amount_minor, hold.expires_at_ms, hold.reference)

    # --- evolve ---

    def evolve(self, event: HoldEvent, sequence: int) -> None:
        """Apply an event of a hold."""
        key = event.account_id, event.hold_id
        self._accounts.post(transaction_postings(event))
        match event:
            case HoldPlaced():
                self._add(Hold(event, sequence))
            case HoldVoided():
                self.close(key, Rejection.HOLD_VOIDED)
            case HoldExpired():
                self.close(key, Rejection.HOLD_EXPIRED)
            case HoldRejected() if event.reason not in HOLD_ID_NOT_CONSUMED:
                fingerprint = self._outcomes.hold_fingerprint(*key)
                self._outcomes.put(fingerprint, sequence, self._content(event), event.reason)
            case _:
                pass

    def begin_capture(self, key: HoldKey) -> None:
        """Keep a hold for a transaction until `close` or `abort_capture`."""
        assert key in self.open, "only an open hold is captured"
        assert key not in self._capturing, "one capture at a time"
        self._capturing.add(key)

    def abort_capture(self, key: HoldKey) -> None:
        """Let a hold be captured, voided or expire again."""
        self._end_capture(key)
        self._schedule(key)
        self._wake(AwaitsHold(*key))

    def close(self, key: HoldKey, reason: Rejection) -> None:
        """End a hold whose event has been posted. `reason` is what later requests are told."""
        hold = self.open.pop(key)
        if key in self._capturing:
            self._end_capture(key)
        self._count(hold.placed, -1)
        fingerprint = self._outcomes.hold_fingerprint(*key)
        self._outcomes.put(fingerprint, hold.sequence, self._content(hold.placed), reason)
        self._wake(AwaitsHold(*key))

    def change_owner(self, account_id: str, old: str, new: str) -> None:
        """Count an account's open holds towards its new owner's limit."""
        self._owner_counts.add(old, -self._counts[account_id])
        self._owner_counts.add(new, +self._counts[account_id])

    def _end_capture(self, key: HoldKey) -> None:
        self._capturing.remove(key)
        if hold_ids := self._overdue_captures.get(key[0]):
            hold_ids.pop(key[1], None)
            if not hold_ids:
                del self._overdue_captures[key[0]]

    def _add(self, hold: Hold) -> None:
        key = hold.placed.account_id, hold.placed.hold_id
        assert key not in self.open, "a hold is placed once"
        self.open[key] = hold
        self._count(hold.placed, +1)
        self._schedule(key)

    def _count(self, placed: HoldPlaced, sign: int) -> None:
        number = self._accounts.numbers[placed.account_id]
        self._funds.exclude(number, sign * placed.amount_minor)
        self._owner_counts.add(self._accounts.current_owner(number), sign)
        self.expiring_count += sign * bool(placed.expires_at_ms)
        self._counts[placed.account_id] += sign
        if not self._counts[placed.account_id]:
            del self._counts[placed.account_id]

    def _schedule(self, key: HoldKey) -> None:
        if expires_at_ms := self.open[key].placed.expires_at_ms:
            heappush(self._expiries, (expires_at_ms, key))
            if len(self._expiries) > 2 * self.expiring_count + _CHUNK_HOLDS:
                self._expiries = [*{each for each in self._expiries if each[1] in self.open}]
                heapify(self._expiries)

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return the open holds as lazily encoded chunks. Transactions restore their captures."""
        holds = [*self.open.values()]
        starts = range(0, len(holds), _CHUNK_HOLDS)
        chunks = (holds[at : at + _CHUNK_HOLDS] for at in starts)
        return map(msgpack.encode, chain([len(starts)], chunks))

    @staticmethod
    def take_chunks(chunks: Iterator[bytes]) -> list[bytes]:
        """Take the output of `dump_state` from a snapshot's chunks, for `load_state`."""
        return [*islice(chunks, msgpack.decode(next(chunks), type=int))]

    def load_state(self, chunks: list[bytes]) -> None:
        """Restore the open holds, after the accounts."""
        for chunk in chunks:
            for hold in msgpack.decode(chunk, type=list[Hold]):
                self._add(hold)


def _rejected(command: PlaceHold, reason: Rejection) -> HoldRejected:
    return HoldRejected(
        command.account_id,
        command.hold_id,
        command.amount_minor,
        command.expires_at_ms,
        reason,
        command.reference,
    )
