"""Overdrafts and privileged callers, which break no rule but which an auditor must review.

An overdraft creates money, and a privileged caller may debit any account. Journals record both, but
can't prove that they were authorised. Counts and sums are exact, and the lists are bounded.
"""

import heapq
from collections import Counter
from typing import Final, NamedTuple

from msgspec import Struct

from contracts.messages.commands import Caller

LISTED_MAX: Final = 1_000


class Grant(NamedTuple):
    """An overdraft that was opened, raised or given to another owner. Grants sort by limit."""

    limit_minor: int
    at_ms: int
    partition: int
    sequence: int
    granted_minor: int
    """The increase, or the whole limit for a new owner."""
    account_id: str
    currency: str
    owner: str
    caller: Caller | None


class Usage(Struct):
    """The accepted requests of one or more callers."""

    debits: int = 0
    """Transfers and transactions that passed their first payer's checks."""
    other_requests: int = 0
    """Accounts opened or changed, assets defined, and holds placed or voided."""


class Privileges:
    """The overdrafts and the callers in a history, or in its part after a checkpoint."""

    def __init__(self) -> None:
        self.debit_count = 0
        """Of all callers."""
        self.anonymous = Usage()
        """Requests that name no caller, as when the wallet runs without authentication."""
        self.callers: dict[str, Usage] = {}
        """The first LISTED_MAX privileged callers, by name."""
        self.first_ms: dict[str, int] = {}
        """The time of the first request of each of them."""
        self.unlisted = Usage()
        """The requests of all further privileged callers."""
        self.grant_count = 0
        self.granted_minor = Counter[str]()
        """By currency."""
        self.grants: list[Grant] = []
        """A heap of the LISTED_MAX largest."""

    def add_grant(self, grant: Grant) -> None:
        """Record an overdraft."""
        self.grant_count += 1
        self.granted_minor[grant.currency] += grant.granted_minor
        push = heapq.heappush if len(self.grants) < LISTED_MAX else heapq.heappushpop
        push(self.grants, grant)

    def add_requests(self, caller: Caller | None, at_ms: int, debits: int, others: int) -> None:
        """Record accepted requests."""
        self.debit_count += debits
        if caller is None:
            usage = self.anonymous
        elif not caller.may_debit_any:
            return
        elif caller.name in self.callers or len(self.callers) < LISTED_MAX:
            usage = self.callers.setdefault(caller.name, Usage())
            self.first_ms[caller.name] = min(at_ms, self.first_ms.get(caller.name, at_ms))
        else:
            usage = self.unlisted
        usage.debits += debits
        usage.other_requests += others
