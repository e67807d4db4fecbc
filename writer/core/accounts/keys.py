"""The state of an idempotency key: free, in flight or decided.

Suppose that Ann pays Bob under the id `order-1`. Her account id and `order-1` form the key.

- The key is *free* until the writer decides her first attempt.
- If Bob is in another partition, the key is *in flight* until the transfer has an outcome. That
  holds for transactions too, and for every commit protocol. `Keys.claims` has these keys.
- The key is *decided* once the transfer has completed or been rejected. Only then does the key get
  a record in the idempotency store, because a record of an outcome can't be changed later.

The rejections in KEY_NOT_CONSUMED leave the key as it was.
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
    """An unfinished payment that occupies one key, or a range of transfers that occupies many."""

    def in_flight(self, fingerprint: bytes, /) -> InFlight:
        """Return the state of one of its keys."""


class Keys:
    """The idempotency keys of the transfers and transactions whose first payer is here."""

    def __init__(self, outcomes: IdempotencyStore) -> None:
        self._outcomes = outcomes
        self.claims: dict[bytes, Claim] = {}
        """The claim of each key that is in flight, by the key's fingerprint. Outboxes add and
        remove their claims directly, in bulk.
        """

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
        """Return a key's state: None if it is free, `InFlight`, or its record if it is decided."""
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
    """Decide a request whose key is in use. `content` is the request's content fingerprint.

    - If the key was used for a different request, return None: that is a conflict.
    - If the first attempt has an outcome, return an event that points to that outcome.
    - If the first attempt is in an outbox, the retry waits in the writer, and is decided later.
    - If it is in flight in any other way, return `TransferAwaited`. Readers then push the outcome
      to the retry too, once there is one.
    """
    if content != state.content:
        return None
    if isinstance(state, IdempotencyRecord):
        return TransferDeduplicated(*key, state.first_sequence)
    if state.receiver is None:
        return TransferAwaited(*key)
    return AwaitsOutcome(state.receiver)  # the original is in an outbox
