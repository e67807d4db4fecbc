"""The open holds of a partition, and when they expire. `transactions.holds` has their rules.

A hold stays open past its time if more expire at once than fit in a commit, or if its capture is
undecided. A rejection that such an overdue hold may have caused waits until the hold is closed.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from itertools import chain, islice
from typing import Final

from msgspec import Struct, msgpack

from contracts.accounts import Accounts
from contracts.limits import ACCOUNT_HOLDS_MAX, OWNER_HOLDS_MAX
from contracts.messages.events import HoldPlaced, HoldReplaced
from writer.core.accounts.reservations import ReservationKind, Reservations
from writer.core.occupancy import has_room
from writer.core.rules import Awaits, AwaitsExpiries, AwaitsHold

HoldKey = tuple[str, str]
"""(account id, hold id)."""

_CHUNK_HOLDS: Final = 1_024


class Hold(Struct, frozen=True, array_like=True):
    """An open hold."""

    placed: HoldPlaced | HoldReplaced
    sequence: int


class OpenHolds:
    """The open holds of one partition's accounts."""

    def __init__(
        self,
        accounts: Accounts,
        reservations: Reservations,
        woken: list[Awaits],
        owner_holds_max: int,
    ) -> None:
        self._accounts = accounts
        self._reservations = reservations
        self._wake = woken.append
        self.open: dict[HoldKey, Hold] = {}
        self.expiring_count = 0
        """Number of open holds that have an expiry time. Ticks run while there are any."""
        self._counts = Counter[str]()
        """Open holds by account id."""
        self._owner_counts = Counter[str]()
        self._owner_holds_max = owner_holds_max
        """The operator's limit, or 0. Unowned accounts are exempt."""
        self.capturing: set[HoldKey] = set()
        """The holds whose capture is undecided."""
        self._expiries: list[tuple[int, HoldKey]] = []
        """A heap of expiry times, Unix ms, with lazy deletion."""
        self._earliest_ms: dict[str, int] = {}
        """By account id, a lower bound of the expiry times of its open holds."""
        self._overdue_captures: dict[str, dict[str, None]] = {}
        """By account id, the ids of holds that left the heap while their capture was undecided."""
        self.due_ms = 0
        """The time of the events that are being decided, Unix ms."""

    # --- decide ---

    def may_expire(self, at_ms: int) -> bool:
        """Return False if `take_expired` is certain to return nothing at this time."""
        return bool(self._expiries) and self._expiries[0][0] <= at_ms

    def take_expired(self, at_ms: int, count_max: int) -> list[HoldPlaced]:
        """Advance `due_ms`, and return expired holds. Close them before anything is decided."""
        self.due_ms = at_ms
        expired: dict[HoldKey, HoldPlaced] = {}
        while self.may_expire(at_ms) and len(expired) < count_max:
            _, key = heappop(self._expiries)
            if key in self.capturing:
                self._overdue_captures.setdefault(key[0], {})[key[1]] = None
            elif key in self.open:
                expired[key] = self.open[key].placed
            if not self.may_expire(at_ms):
                self._wake(AwaitsExpiries())
        return [*expired.values()]

    def overdue(self, account_id: str) -> Awaits | None:
        """Return what a rejection must wait for, if the account may have an overdue hold."""
        due_ms = self.due_ms
        if self._earliest_ms.get(account_id, due_ms + 1) <= due_ms and self.may_expire(due_ms):
            return AwaitsExpiries()
        hold_ids = self._overdue_captures.get(account_id)
        return AwaitsHold(account_id, next(iter(hold_ids))) if hold_ids else None

    def is_full(self, account_id: str) -> bool:
        """Return whether an account or its owner may have no more holds."""
        if self._counts[account_id] >= ACCOUNT_HOLDS_MAX:
            return True
        owner = self._accounts.current_owner(self._accounts.numbers[account_id])
        owner_count = self._owner_counts[owner]
        if owner and 0 < self._owner_holds_max <= owner_count:
            return True
        return not has_room(OWNER_HOLDS_MAX, len(self.open), owner_count)

    # --- evolve: the caller applies the event's postings ---

    def add(self, hold: Hold) -> None:
        """Open a hold."""
        placed = hold.placed
        key = placed.account_id, placed.hold_id
        assert key not in self.open, "a hold is placed once"
        self.open[key] = hold
        number = self._count(placed, +1)
        self._reservations.add(
            ReservationKind.HOLD, number, placed.amount_minor, key, hold.sequence
        )
        self._schedule(key)

    def remove(self, key: HoldKey, *, is_captured: bool) -> Hold:
        """Close a hold, and return it."""
        hold = self.open.pop(key)
        if key in self.capturing:
            self._end_capture(key)
        number, amount_minor = self._count(hold.placed, -1), hold.placed.amount_minor
        self._reservations.remove(
            ReservationKind.HOLD, number, amount_minor, key, is_undone=not is_captured
        )
        self._wake(AwaitsHold(*key))
        return hold

    def begin_capture(self, key: HoldKey) -> None:
        """Keep a hold for a transaction until `remove` or `abort_capture`."""
        assert key in self.open, "only an open hold is captured"
        assert key not in self.capturing, "one capture at a time"
        self.capturing.add(key)

    def abort_capture(self, key: HoldKey) -> None:
        """Let a hold be captured, voided or expire again."""
        self._end_capture(key)
        self._schedule(key)
        self._wake(AwaitsHold(*key))

    def change_owner(self, account_id: str, old: str, new: str) -> None:
        """Count an account's open holds towards its new owner's limit."""
        self._count_owner(old, -self._counts[account_id])
        self._count_owner(new, +self._counts[account_id])

    def _end_capture(self, key: HoldKey) -> None:
        self.capturing.remove(key)
        if hold_ids := self._overdue_captures.get(key[0]):
            hold_ids.pop(key[1], None)
            if not hold_ids:
                del self._overdue_captures[key[0]]

    def _count(self, placed: HoldPlaced, sign: int) -> int:
        """Count a hold that opens (+1) or closes (-1), and return its account's number."""
        number = self._accounts.numbers[placed.account_id]
        self._count_owner(self._accounts.current_owner(number), sign)
        self.expiring_count += sign * bool(placed.expires_at_ms)
        self._counts[placed.account_id] += sign
        if not self._counts[placed.account_id]:
            del self._counts[placed.account_id]
            self._earliest_ms.pop(placed.account_id, None)
        return number

    def _count_owner(self, owner: str, change: int) -> None:
        self._owner_counts[owner] += change
        if not self._owner_counts[owner]:
            del self._owner_counts[owner]

    def _schedule(self, key: HoldKey) -> None:
        if expires_at_ms := self.open[key].placed.expires_at_ms:
            heappush(self._expiries, (expires_at_ms, key))
            earliest_ms = self._earliest_ms.get(key[0], expires_at_ms)
            self._earliest_ms[key[0]] = min(earliest_ms, expires_at_ms)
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
                self.add(hold)
