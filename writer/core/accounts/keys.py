"""The state of an idempotency key: free, in flight or decided.

A key is in flight while its transfer or transaction waits for another partition, whichever engine
runs it. It gets a record in the idempotency store only with its outcome, as records are immutable.
"""

from collections.abc import Callable
from operator import attrgetter
from typing import Protocol, Self

import numpy as np
from msgspec import Struct

from contracts.arrays import Mask
from contracts.identifiers import IdempotencyKey
from contracts.messages.events import TransferAwaited, TransferDeduplicated
from contracts.rejections import Rejection
from writer.core.accounts.idempotency import (
    HasContent,
    HasKey,
    IdempotencyRecord,
    IdempotencyStore,
    Records,
)
from writer.core.rules import AwaitsOutcome

key_of: Callable[[HasKey], IdempotencyKey] = attrgetter("from_account_id", "transaction_id")
"""Returns the idempotency key of a message or event."""

content_of: Callable[[HasContent], tuple[str, str, int, str, str]] = attrgetter(
    "from_account_id", "to_account_id", "amount_minor", "currency", "transaction_id"
)
"""Returns the fields that define a transfer, with which its steps and events begin."""


class InFlight(Struct, frozen=True, gc=False):
    """The state of a key whose request has no outcome yet."""

    content: bytes
    """The request's content fingerprint."""
    receiver: int | None = None
    """For a transfer in an outbox, the payee's partition."""

    def in_flight(self, _fingerprint: bytes) -> Self:
        """See Claim."""
        return self


class Claim(Protocol):
    """Something unfinished that has one key, or a whole range of them."""

    def in_flight(self, fingerprint: bytes, /) -> InFlight:
        """Return the state of one of its keys."""


class Keys:
    """The idempotency keys of the transfers and transactions whose first payer is here."""

    def __init__(self, outcomes: IdempotencyStore) -> None:
        self._outcomes = outcomes
        self.claims: dict[bytes, Claim] = {}
        """By key fingerprint, all that is in flight. Outboxes add and remove theirs in bulk."""

    def claim(self, key: IdempotencyKey, content: bytes) -> None:
        """Put a free key in flight. `content` is its request's content fingerprint."""
        self.claims[self._outcomes.fingerprint(*key)] = InFlight(content)

    def finish(self, key: IdempotencyKey, sequence: int, reason: Rejection | None) -> None:
        """Record the outcome of a key that is in flight."""
        fingerprint = self._outcomes.fingerprint(*key)
        content = self.claims.pop(fingerprint).in_flight(fingerprint).content
        self._outcomes.put(fingerprint, sequence, content, reason)

    def lookup(self, key: IdempotencyKey) -> InFlight | IdempotencyRecord | None:
        """Return the state of a key; None if it is free."""
        fingerprint = self._outcomes.fingerprint(*key)
        claim = self.claims.get(fingerprint)
        return self._outcomes.get(fingerprint) if claim is None else claim.in_flight(fingerprint)

    def lookup_all(self, records: Records) -> tuple[Mask, Mask]:
        """Return which keys of a batch are decided, and which are in flight."""
        decided, claims = self._outcomes.known, self.claims
        keys = records["key"].tolist() if decided or claims else []
        is_decided, is_in_flight = (
            np.fromiter(map(used.__contains__, keys), np.bool_, len(records))
            if used
            else np.zeros(len(records), np.bool_)
            for used in (decided, claims.keys() & keys)
        )
        return is_decided, is_in_flight


def decide_duplicate(
    key: IdempotencyKey, state: InFlight | IdempotencyRecord, content: bytes
) -> TransferDeduplicated | TransferAwaited | AwaitsOutcome | None:
    """Decide a request whose key is in use. Return None if its content conflicts."""
    if content != state.content:
        return None
    if isinstance(state, IdempotencyRecord):
        return TransferDeduplicated(*key, state.first_sequence)
    return TransferAwaited(*key) if state.receiver is None else AwaitsOutcome(state.receiver)
