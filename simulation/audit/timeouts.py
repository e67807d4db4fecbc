"""Audits how long transactions live: none is timed out early, and none outlives its bound.

Times are those at which events became durable, because the writers' clocks jump.
"""

from collections import Counter
from math import inf
from typing import Final

from contracts.identifiers import IdempotencyKey
from contracts.messages.events import (
    EpochOpened,
    Event,
    ShareReleased,
    TransactionBegun,
    TransactionFinished,
)
from contracts.rejections import Rejection
from simulation.audit.books import Books, InvariantError
from simulation.cases import TRANSACTION_TIMED_OUT

_WAIT_S_MIN: Final = 9.0
"""Ten seconds, less the ticks that may have been under way when the wait began."""
_LIFE_S_MAX: Final = 20.0
"""Ten seconds of waiting, and the round trips, which the driver doesn't count. A transaction makes
about ten, and on the slow disks of the attack each takes up to a second.
"""


class Timeouts:
    """Follows the age of each transaction. A new leader of one of its partitions resets it."""

    def __init__(self, books: Books, cases: Counter[str]) -> None:
        self._books = books
        self._cases = cases
        self._begun_s: dict[IdempotencyKey, float] = {}
        self._epoch_opened_s: dict[int, float] = {}
        self.available_since_s = inf
        """Since when no fault affects any partition; infinite while one may."""

    def take(self, event: Event, partition: int, at_s: float) -> None:
        """Check an event that the books have accepted."""
        match event:
            case EpochOpened():
                self._epoch_opened_s[partition] = at_s
            case TransactionBegun():
                self._begun_s[event.from_account_id, event.transaction_id] = at_s
            case ShareReleased(reason=Rejection.COORDINATION_TIMED_OUT):
                if partition == self._books.partition_of(event.from_account_id):
                    self._timed_out((event.from_account_id, event.transaction_id), partition, at_s)
            case TransactionFinished():
                self._finished((event.from_account_id, event.transaction_id), at_s)
            case _:
                pass

    def _timed_out(self, key: IdempotencyKey, driver: int, at_s: float) -> None:
        self._cases[TRANSACTION_TIMED_OUT] += 1
        age_s = at_s - max(self._begun_s[key], self._epoch_opened_s[driver])
        if age_s < _WAIT_S_MIN:
            raise InvariantError(f"transaction {key} was timed out after only {age_s:.1f} s")

    def _finished(self, key: IdempotencyKey, at_s: float) -> None:
        partitions = self._books.transactions[key].shares
        failovers_s = [self._epoch_opened_s[each] for each in partitions]
        age_s = at_s - max(self._begun_s.pop(key), self.available_since_s, *failovers_s)
        if age_s > _LIFE_S_MAX:
            raise InvariantError(
                f"transaction {key} took {age_s:.1f} s, although its partitions were available"
            )
