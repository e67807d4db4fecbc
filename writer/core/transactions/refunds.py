"""Refunds: between two accounts, all refunds of a payment together return at most what it paid.

The partition of a refund's payer knows nothing about the original, whose payee it was. A completed
payment never changes, so the proxy looks it up and cites its amounts, which `ewallet verify`
checks. What has been refunded is a running total in the idempotency store, and so on disk. Events
carry that total, because a replay looks nothing up.

A refund in flight counts as used. One that needs its allowance waits until it has ended, as a debit
waits for money that may come back. So does one that competes with it for an exempt part. What a
refund spends thus follows from the completed refunds alone, and never depends on one that fails.
A refund that waits holds up only those that compete for its bound, in the order of `refund_queues`.
"""

from collections.abc import Iterator

from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.messages.commands import CountedRefund, LinkedTransfer, Refund, net_debit_minor
from contracts.rejections import Rejection
from writer.core.accounts.layer import AccountLayer
from writer.core.rules import AwaitsRefund, RefundRequest
from writer.core.transactions.refund_queues import Claims, RefundQueues

Transfers = tuple[LinkedTransfer, ...]


class _Pair(Struct, frozen=True, array_like=True):
    """The refunds of one payment from one account to another, in minor units."""

    refunded_minor: int
    in_flight_minor: int = 0


class Refunds:
    """The refunds that this partition's accounts pay."""

    def __init__(self, layer: AccountLayer) -> None:
        self._layer = layer
        self._outcomes = layer.outcomes
        self._in_flight: dict[bytes, _Pair] = {}
        """By fingerprint, the pairs that have a refund in flight."""
        self.queues = RefundQueues(layer.woken.append)

    def keys(self, transfers: Transfers, refund: Refund) -> list[bytes]:
        """Return the keys that `check` and `with_totals` may look up."""
        return [key for _, key in self._keys(transfers, refund)]

    def check(
        self, request: RefundRequest, refund: Refund
    ) -> tuple[Rejection, int] | AwaitsRefund | None:
        """Return a rejection with its transfer's index, a wait, or None if the refund may pass."""
        transfers = request.transfers
        sums: dict[bytes, int] = {}
        must_wait = False
        for index, key in self._keys(transfers, refund):
            # A stranger to the original must not learn whether it exists, so both get one reason.
            if not refund.paid_minor[index]:
                return Rejection.ORIGINAL_NOT_FOUND, index
            sums[key] = sum_minor = sums.get(key, 0) + transfers[index].amount_minor
            pair = self._pair(key)
            left_minor = refund.paid_minor[index] - pair.refunded_minor
            if sum_minor > left_minor:
                return Rejection.REFUND_EXCEEDED, index
            if sum_minor > left_minor - pair.in_flight_minor:
                must_wait = True
            if pair.in_flight_minor and self._competes_for_exempt_part(
                transfers, refund, index, pair
            ):
                must_wait = True
            wanted_minor = sum_minor + self.queues.claimed_by_others_minor(request, key)
            is_scarce = wanted_minor > left_minor - pair.in_flight_minor
            is_contested = is_scarce or self._exempt_minor(transfers, refund, index, pair) > 0
            if is_contested and not self.queues.is_turn_of(request, key):
                must_wait = True
        return AwaitsRefund(request) if must_wait else None

    def claims(self, transfers: Transfers, refund: Refund) -> Claims:
        """Return what a refund needs of each bound in this partition."""
        claims: Claims = {}
        for index, key in self._keys(transfers, refund):
            claims[key] = claims.get(key, 0) + transfers[index].amount_minor
        return claims

    def _competes_for_exempt_part(
        self, transfers: Transfers, refund: Refund, index: int, pair: _Pair
    ) -> bool:
        """Return whether what a transfer's payer spends may depend on the refunds in flight."""
        net_minor = net_debit_minor(transfers, transfers[index].from_account_id)
        exempt_minor = self._exempt_minor(transfers, refund, index, pair)
        return 0 < exempt_minor < pair.in_flight_minor + net_minor

    def _exempt_minor(self, transfers: Transfers, refund: Refund, index: int, pair: _Pair) -> int:
        """Return what is left of a transfer's exempt part; 0 if no spending limit applies."""
        has_limit = transfers[index].from_account_id in self._layer.accounts.spending.windows
        if not (has_limit and isinstance(refund, CountedRefund)):
            return 0
        return max(refund.exempt_minor[index] - pair.refunded_minor, 0)

    def with_totals(self, transfers: Transfers, refund: Refund) -> Refund:
        """Return a refund's terms for an event: with what is refunded so far."""
        totals = [0] * len(transfers)
        for index, key in self._keys(transfers, refund):
            totals[index] = self._pair(key).refunded_minor
        return replace(refund, refunded_minor=tuple(totals))

    def _pair(self, key: bytes) -> _Pair:
        return self._in_flight.get(key) or _Pair(self._outcomes.total(key))

    def _keys(self, transfers: Transfers, refund: Refund) -> Iterator[tuple[int, bytes]]:
        """Yield the index and the pair's fingerprint of each transfer whose payer is here."""
        original = refund.from_account_id, refund.transaction_id
        for index, each in enumerate(transfers):
            if self._layer.owners.is_here(each.from_account_id):
                accounts = each.from_account_id, each.to_account_id
                yield index, self._outcomes.refund_fingerprint(original, accounts)

    # --- evolve ---

    def reserve(self, transfers: Transfers, refund: Refund) -> None:
        """Put a refund in flight, given the terms of the event that reserves its debits."""
        for index, key in self._keys(transfers, refund):
            pair = self._in_flight.get(key) or _Pair(refund.refunded_minor[index])
            in_flight_minor = pair.in_flight_minor + transfers[index].amount_minor
            assert pair.refunded_minor + in_flight_minor <= refund.paid_minor[index], (
                "refunds return at most what was paid"
            )
            self._in_flight[key] = _Pair(pair.refunded_minor, in_flight_minor)

    def end(self, transfers: Transfers, refund: Refund, *, is_posted: bool) -> None:
        """End a refund that is in flight."""
        for index, key in self._keys(transfers, refund):
            pair, amount_minor = self._in_flight.pop(key), transfers[index].amount_minor
            refunded_minor = pair.refunded_minor
            if is_posted:
                refunded_minor += amount_minor
                self._outcomes.put_total(key, refunded_minor)
            if in_flight_minor := pair.in_flight_minor - amount_minor:
                self._in_flight[key] = _Pair(refunded_minor, in_flight_minor)
        if self.queues:
            self.queues.wake_first(self.claims(transfers, refund))

    # --- snapshots ---

    def dump_state(self) -> bytes:
        """Return the refunds in flight."""
        return msgpack.encode(self._in_flight)

    def load_state(self, chunk: bytes) -> None:
        """Restore the output of `dump_state`."""
        self._in_flight = msgpack.decode(chunk, type=dict[bytes, _Pair])
