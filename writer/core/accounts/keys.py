"""The state of an idempotency key: free, in flight or decided.

A key is in flight while its transfer or transaction waits for another partition, whichever engine
runs it. It gets a record in the idempotency store only with its outcome, as records are immutable.
"""

from collections.abc import Callable, Collection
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
        """Return itself, so that it can serve as the `Claim` of a single key."""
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
        claim = self.claims.pop(fingerprint)
        content = claim.in_flight(fingerprint).content
        self._outcomes.put(fingerprint, sequence, content, reason)

    def lookup(self, key: IdempotencyKey) -> InFlight | IdempotencyRecord | None:
        """Return None if a key is free, its record if it is decided, and else what is in flight."""
        fingerprint = self._outcomes.fingerprint(*key)
        claim = self.claims.get(fingerprint)
        if claim is None:
            return self._outcomes.get(fingerprint)
        return claim.in_flight(fingerprint)

    def lookup_all(self, records: Records) -> tuple[Mask, Mask]:
        """Return, per transfer of a batch, whether its key is decided, and whether it is in flight.

        The store must have prefetched the batch's keys, with no entry for a key without a record.
        """
        decided = self._outcomes.known
        if not decided and not self.claims:  # skip converting the keys to Python objects
            return np.zeros(len(records), np.bool_), np.zeros(len(records), np.bool_)
        keys = records["key"].tolist()
        in_flight = self.claims.keys() & keys
        return _are_in(keys, decided), _are_in(keys, in_flight)


def _are_in(keys: list[bytes], wanted: Collection[bytes]) -> Mask:
    """Return `[key in wanted for key in keys]` as an array, without a loop in Python.

    >>> _are_in([b"a", b"b", b"a"], {b"a"}).tolist()
    [True, False, True]
    """
    if not wanted:
        return np.zeros(len(keys), np.bool_)
    return np.fromiter(map(wanted.__contains__, keys), np.bool_, len(keys))


def decide_duplicate(
    key: IdempotencyKey, state: InFlight | IdempotencyRecord, content: bytes
) -> TransferDeduplicated | TransferAwaited | AwaitsOutcome | None:
    """Decide a request whose key is in use. Return None if its content conflicts."""
    if content != state.content:
        return None
    if isinstance(state, IdempotencyRecord):
        return TransferDeduplicated(*key, state.first_sequence)
    if state.receiver is None:
        return TransferAwaited(*key)
    return AwaitsOutcome(state.receiver)  # the original is in an outbox
