"""Spending limits: what each limited account has spent in its current UTC day or month.

    counted    a debit, when it passes its check: as it is posted, reserved, held or voted on
    returned   if the payment fails, or as far as a hold is released

An amount returns only to the window that it was counted in. A hold that was raised may have parts
in several windows, and releases the newest first. `contracts.exemptions` says how much a payment
spends. Windows follow the events' time, so writers and readers derive the same sums from a journal.
"""

from collections.abc import Container, Iterator
from itertools import chain, islice
from typing import Any, Final

import numpy as np
from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.coordination import Step
from contracts.exemptions import spending_minor
from contracts.messages.commands import Period, SpendingLimit, net_debit_minor
from contracts.messages.events import (
    Capture,
    Event,
    HoldExpired,
    HoldPlaced,
    HoldReplaced,
    HoldVoided,
    SharePosted,
    ShareReleased,
    ShareReserved,
    StepTaken,
    TransactionBegun,
    TransactionCompleted,
    TransferCompleted,
    TransferFinished,
    TransferReturned,
    TransferSent,
)

_UNITS: Final = {Period.DAY: "datetime64[D]", Period.MONTH: "datetime64[M]"}
_FIRST_DEBITS: Final = frozenset({Step.DEBIT, Step.TRY_DEBIT, Step.PREPARE_DEBIT})
_CHUNK_ITEMS: Final = 1_024

_RequestKey = tuple[str, str]
"""(account id, transaction id or hold id). A payer uses a transaction id once."""


def window_end_ms(period: Period, at_ms: int) -> int:
    """Return the start of the UTC day or month after the one that contains a time, Unix ms."""
    window = np.datetime64(at_ms, "ms").astype(_UNITS[period])
    return int((window + 1).astype("datetime64[ms]").astype(np.int64))


class Window(Struct, frozen=True, array_like=True, gc=False):
    """An account's limit, and the latest window in which it has spent."""

    limit: SpendingLimit
    first_sequence: int
    """Debits from this sequence on are counted in it."""
    ends_ms: int = 0
    spent_minor: int = 0

    def spent_at(self, at_ms: int) -> int:
        """Return what is spent in the window of a time that is no earlier than the last event."""
        return self.spent_minor if at_ms < self.ends_ms else 0


class _Counted(Struct, frozen=True, array_like=True, gc=False):
    """A debit that may still return its allowance."""

    amount_minor: int
    sequence: int


class Spending:
    """The spending of one partition's limited accounts, by account id, in minor units."""

    def __init__(self) -> None:
        self.windows: dict[str, Window] = {}
        self._payments: dict[_RequestKey, _Counted] = {}
        """Unfinished payments, except those in outboxes, whose events give their sequence."""
        self._holds: dict[_RequestKey, _Counted] = {}
        """Each hold's newest part. The older ones belong to windows that have ended."""
        self.is_active = False
        """Whether any account has had a limit. Until then `apply` need not be called."""

    def allowance_minor(self, account_id: str, at_ms: int) -> int | None:
        """Return what an account may still spend, which may be negative; None without a limit."""
        window = self.windows.get(account_id)
        return None if window is None else window.limit.amount_minor - window.spent_at(at_ms)

    def spent_minor(self, account_id: str, at_ms: int) -> int | None:
        """Return what an account has spent in the window of a time; None without a limit."""
        window = self.windows.get(account_id)
        return None if window is None else window.spent_at(at_ms)

    def counted_minor(self, account_id: str, hold_id: str, at_ms: int) -> int:
        """Return the allowance that releasing a hold would return at this time."""
        window, hold = self.windows.get(account_id), self._holds.get((account_id, hold_id))
        if window is None or hold is None or hold.sequence < window.first_sequence:
            return 0
        return hold.amount_minor if at_ms < window.ends_ms else 0

    def returnable_minor(self, account_id: str, transaction_id: str) -> int:
        """Return what an account's latest window gets back if an unfinished payment fails."""
        counted = self._payments.get((account_id, transaction_id))
        if counted is None or counted.sequence < self.windows[account_id].first_sequence:
            return 0
        return counted.amount_minor

    # --- evolve ---

    def set_limit(self, account_id: str, limit: SpendingLimit | None, sequence: int) -> None:
        """Set or remove a limit. What is spent is kept if the period stays the same."""
        window = self.windows.get(account_id)
        if limit is None:
            self.windows.pop(account_id, None)
        elif window is not None and window.limit.per is limit.per:
            self.windows[account_id] = replace(window, limit=limit)
        else:
            self.windows[account_id], self.is_active = Window(limit, sequence), True

    def forget(self, account_ids: Container[str]) -> None:
        """Drop the windows and the holds of accounts that have no unfinished payment."""
        self.windows = {id_: each for id_, each in self.windows.items() if id_ not in account_ids}
        self._holds = {key: each for key, each in self._holds.items() if key[0] not in account_ids}

    def apply(self, event: Event, sequence: int, at_ms: int) -> None:
        """Count what any event spends or returns. For batches, see `Accounts.count_spending`."""
        match event:
            case TransferCompleted() | TransferSent():
                self.count(event.from_account_id, event.amount_minor, sequence, at_ms)
            case TransferReturned():
                self._return(event.from_account_id, event.amount_minor, event.debit_sequence)
            case StepTaken() if event.step in _FIRST_DEBITS:
                key = event.from_account_id, event.transaction_id
                self._begin(self._payments, key, event.amount_minor, sequence, at_ms)
            case TransferFinished():
                key = event.from_account_id, event.transaction_id
                self._end(self._payments, key, is_undone=event.reason is not None)
            case HoldReplaced():
                self._replace_hold(event, sequence, at_ms)
            case HoldPlaced():
                if event.replaced is not None:
                    key = event.account_id, event.replaced.hold_id
                    self._end(self._holds, key, is_undone=True)
                key = event.account_id, event.hold_id
                self._begin(self._holds, key, event.amount_minor, sequence, at_ms)
            case HoldVoided() | HoldExpired():
                self._end(self._holds, (event.account_id, event.hold_id), is_undone=True)
            case _:
                self._apply_transaction(event, sequence, at_ms)

    def _apply_transaction(self, event: Event, sequence: int, at_ms: int) -> None:
        match event:
            case TransactionCompleted():
                self._complete(event, sequence, at_ms)
            case TransactionBegun() | ShareReserved():
                for each in event.reservations:
                    payer_id = each.account_id
                    spent = spending_minor(event.terms, event.transfers, payer_id, each.held_minor)
                    key = payer_id, event.transaction_id
                    self._begin(self._payments, key, spent, sequence, at_ms)
            case SharePosted() | ShareReleased():
                for each in event.reservations:
                    if each.held_minor:  # a payee may use the same id for a payment of its own
                        key = each.account_id, event.transaction_id
                        self._end(self._payments, key, is_undone=type(event) is ShareReleased)
                if isinstance(event, SharePosted):
                    self._capture(event.from_account_id, event.capture)
            case _:
                pass

    def _complete(self, event: TransactionCompleted, sequence: int, at_ms: int) -> None:
        self._capture(event.from_account_id, event.capture)
        for payer_id in dict.fromkeys(each.from_account_id for each in event.transfers):
            net_minor = net_debit_minor(event.transfers, payer_id)
            if event.capture is not None and payer_id == event.from_account_id:
                net_minor = max(net_minor - event.capture.held_minor, 0)
            spent_minor = spending_minor(event.terms, event.transfers, payer_id, net_minor)
            self.count(payer_id, spent_minor, sequence, at_ms)

    def _replace_hold(self, event: HoldReplaced, sequence: int, at_ms: int) -> None:
        assert event.replaced is not None, "a replacement names the old hold"
        account_id = event.account_id
        key = account_id, event.hold_id
        if old := self._holds.pop((account_id, event.replaced.hold_id), None):
            self._holds[key] = old
        increase_minor = event.amount_minor - event.replaced.amount_minor
        if increase_minor <= 0:
            self._lower_hold(key, -increase_minor)
        elif self.count(account_id, increase_minor, sequence, at_ms):
            self._holds[key] = _Counted(self.counted_minor(*key, at_ms) + increase_minor, sequence)

    def _lower_hold(self, key: _RequestKey, released_minor: int) -> None:
        if part := self._holds.get(key):
            returned_minor = min(released_minor, part.amount_minor)
            self._return(key[0], returned_minor, part.sequence)
            self._holds[key] = _Counted(part.amount_minor - returned_minor, part.sequence)

    def count(self, account_id: str, amount_minor: int, sequence: int, at_ms: int) -> bool:
        """Count a debit, in a new window if its time has come. Return False if it has no limit."""
        window = self.windows.get(account_id)
        if window is None or not amount_minor:
            return False
        if at_ms >= window.ends_ms:
            window = Window(window.limit, sequence, window_end_ms(window.limit.per, at_ms))
        self.windows[account_id] = replace(window, spent_minor=window.spent_minor + amount_minor)
        return True

    def _begin(
        self,
        pending: dict[_RequestKey, _Counted],
        key: _RequestKey,
        amount_minor: int,
        sequence: int,
        at_ms: int,
    ) -> None:
        if self.count(key[0], amount_minor, sequence, at_ms):
            pending[key] = _Counted(amount_minor, sequence)

    def _end(
        self, pending: dict[_RequestKey, _Counted], key: _RequestKey, *, is_undone: bool
    ) -> None:
        counted = pending.pop(key, None)
        if counted is not None and is_undone:
            self._return(key[0], counted.amount_minor, counted.sequence)

    def _capture(self, account_id: str, capture: Capture | None) -> None:
        if capture is not None:
            key = account_id, capture.hold_id
            self._lower_hold(key, max(capture.held_minor - capture.captured_minor, 0))
            self._end(self._holds, key, is_undone=False)

    def _return(self, account_id: str, amount_minor: int, debit_sequence: int) -> None:
        window = self.windows.get(account_id)
        if window is not None and debit_sequence >= window.first_sequence:
            assert amount_minor <= window.spent_minor, "only what was counted is returned"
            self.windows[account_id] = replace(
                window, spent_minor=window.spent_minor - amount_minor
            )

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return lazily encoded chunks, which later changes don't affect."""
        tables: list[dict[Any, Any]] = [{**self.windows}, {**self._payments}, {**self._holds}]
        counts = [-(-len(table) // _CHUNK_ITEMS) for table in tables]
        chunks = (
            [*islice(items, _CHUNK_ITEMS)]
            for items, count in zip((iter(each.items()) for each in tables), counts, strict=True)
            for _ in range(count)
        )
        return map(msgpack.encode, chain([(self.is_active, counts)], chunks))

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Take the output of `dump_state` from a snapshot's chunks."""
        self.is_active, (windows, payments, holds) = msgpack.decode(
            next(chunks), type=tuple[bool, tuple[int, int, int]]
        )
        for chunk in islice(chunks, windows):
            self.windows.update(msgpack.decode(chunk, type=list[tuple[str, Window]]))
        for pending, count in ((self._payments, payments), (self._holds, holds)):
            for chunk in islice(chunks, count):
                pending.update(msgpack.decode(chunk, type=list[tuple[_RequestKey, _Counted]]))
