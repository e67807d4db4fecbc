"""The times of the events of payments in flight, which the `clock` rule needs of a cause.

A writer's snapshot has no such times. So a resumed audit keeps them beside it, and can still tell
that a new event is dated before a cause which the last audit has seen.
"""

from typing import NamedTuple

from msgspec import Struct

from contracts.coordination import Step
from contracts.identifiers import IdempotencyKey
from ewallet.audit.rules import Rules


class _OfOutbox(NamedTuple):
    sender: int
    receiver: int
    debit_runs: list[tuple[int, int]]
    credit_runs: list[tuple[int, int]]


class _OfTransfer(NamedTuple):
    key: IdempotencyKey
    started_ms: int
    steps_ms: dict[Step, int]
    requested_ms: dict[Step, int]


class _OfTransaction(NamedTuple):
    key: IdempotencyKey
    begun_ms: int
    shares_ms: dict[int, int]
    """By partition."""


class CauseTimes(Struct):
    """All times are Unix ms. Auditors' folders store this type, so only append to it."""

    outboxes: list[_OfOutbox] = []
    transfers: list[_OfTransfer] = []
    transactions: list[_OfTransaction] = []


def times_of(rules: Rules) -> CauseTimes:
    """Return the times that the rules have noted for the payments in flight."""
    times = CauseTimes()
    for (sender, receiver), outbox in rules.outboxes.all.items():
        if outbox.settled < outbox.sent:
            runs = outbox.debit_times.runs(), outbox.credit_times.runs()
            times.outboxes.append(_OfOutbox(sender, receiver, *runs))
    for key, transfer in rules.branches.all.items():
        if transfer.is_in_flight:
            steps = transfer.steps_ms, transfer.requested_ms
            times.transfers.append(_OfTransfer(key, transfer.started_ms, *steps))
    for key, transaction in rules.transactions.all.items():
        shares_ms = {partition: share.at_ms for partition, share in transaction.shares.items()}
        times.transactions.append(_OfTransaction(key, transaction.begun_ms, shares_ms))
    return times


def restore_times(rules: Rules, times: CauseTimes) -> None:
    """Put the times into rules that were started from a snapshot of the same cut."""
    for sender, receiver, debit_runs, credit_runs in times.outboxes:
        outbox = rules.outboxes.all[sender, receiver]
        outbox.debit_times.replace(debit_runs)
        outbox.credit_times.replace(credit_runs)
    for key, started_ms, steps_ms, requested_ms in times.transfers:
        if transfer := rules.branches.all.get(key):
            transfer.started_ms = started_ms
            transfer.steps_ms |= steps_ms
            transfer.requested_ms |= requested_ms
    for key, begun_ms, shares_ms in times.transactions:
        if transaction := rules.transactions.all.get(key):
            transaction.begun_ms = begun_ms
            for partition, at_ms in shares_ms.items():
                transaction.shares[partition].at_ms = at_ms
