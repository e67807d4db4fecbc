"""A read-only view of a writer's snapshot, for tools that start from one, such as the audit.

    snapshot ─▶ Machine ─┬─▶ `PartitionView`         accounts, and all that is in flight
                         ├─▶ `coordinated_transfers` the same for the coordinator
    sorted runs ─────────┴─▶ `KeyView`               what has happened to each idempotency key

The engines' types are private, and change with them. These are plain data, in the terms of
`contracts`, and keep their meaning: if an engine changes how it stores something, adapt this module
and no tool. A view is valid only until its machine applies another frame, except for a `KeyView`.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from contracts.accounts import Accounts
from contracts.assets import Asset
from contracts.coordination import Coordination, Sides
from contracts.identifiers import IdempotencyKey
from contracts.messages.batches import Texts
from contracts.messages.events import HoldPlaced, Reservation, TransactionBegun
from contracts.protocols.lifecycle import BranchState, Phase
from contracts.rejections import Rejection
from infra.storage import sorted_runs
from infra.storage.sorted_runs import Run
from writer.core.accounts.idempotency import HasContent, IdempotencyStore
from writer.core.coordination.coordinator import Coordinator
from writer.core.machine import Machine
from writer.core.partition import PartitionRules


class Payment(NamedTuple):
    """What a client asked for in a transfer."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    memo: str


class SentPayment(NamedTuple):
    """A debit in an outbox, whose fate the sender has not recorded yet."""

    offset: int
    """Its position in the outbox, counted from 0."""
    sequence: int
    """The sequence of the debit."""
    payment: Payment


class OutboxView(NamedTuple):
    """What a partition has sent to another."""

    next_offset: int
    """The number of debits so far."""
    unsettled: Sequence[SentPayment]
    """The newest of them, in order."""


class InboxView(NamedTuple):
    """What a partition has received from another."""

    next_offset: int
    """The number of credits so far, including the rejected ones."""
    rejections: Mapping[int, Rejection]
    """By offset, the rejected credits that the sender may not know of yet."""


class TransactionView(NamedTuple):
    """An unfinished transaction, as its driver sees it."""

    begun: TransactionBegun
    is_decided: bool
    """Whether it is committed or aborted. The driver's own share ends with the decision."""
    reason: Rejection | None
    """Why it was aborted; None if it is undecided or committed."""


class ShareView(NamedTuple):
    """A partition's share of a transaction, which is reserved but neither posted nor released."""

    sides: Sides
    """Whether its debits, its credits or both are reserved."""
    reservations: Sequence[Reservation]


class PayerView(NamedTuple):
    """The payer's unfinished branch of a transfer with a commit protocol."""

    payment: Payment
    coordination: Coordination
    state: BranchState


class PayeeView(NamedTuple):
    """The payee's unfinished branch of such a transfer."""

    payment: Payment
    state: BranchState


class CoordinatedView(NamedTuple):
    """Such a transfer, while the coordinator drives it."""

    payment: Payment
    coordination: Coordination
    phase: Phase


class PartitionView(NamedTuple):
    """The state of a partition that has accounts."""

    number: int
    accounts: Accounts
    """With balances, settings and spending. This is not a copy, so don't change it."""
    assets: Mapping[str, Asset]
    """By code."""
    holds: Sequence[HoldPlaced]
    """The events that placed the holds that are open."""
    outboxes: Sequence[OutboxView]
    """Indexed by the receiving partition."""
    inboxes: Sequence[InboxView]
    """Indexed by the sending partition."""
    transactions: Sequence[TransactionView]
    """Those that this partition drives."""
    shares: Mapping[IdempotencyKey, ShareView]
    """By the key of the transaction, whichever partition drives it."""
    payers: Mapping[IdempotencyKey, PayerView]
    payees: Mapping[IdempotencyKey, PayeeView]


class Outcome(NamedTuple):
    """How a payment, or a partition's branch or share of one, has ended."""

    reason: Rejection | None
    """None if it moved the money."""


def partition_view(machine: Machine) -> PartitionView:
    """Return the state of any machine but the coordinator's."""
    partition = machine.partition
    numbers = range(partition.slots.partition_count)
    inboxes = partition.inboxes
    return PartitionView(
        number=partition.number,
        accounts=partition.accounts,
        assets=dict(partition.assets.items()),
        holds=[hold.placed for hold in partition.layer.holds.open.values()],
        outboxes=[_outbox_view(partition, receiver) for receiver in numbers],
        inboxes=[InboxView(inboxes.next_offset(n), inboxes.rejections(n)) for n in numbers],
        transactions=[
            TransactionView(
                each.begun, each.is_decided, each.failure.reason if each.failure else None
            )
            for each in partition.transactions.driven.values()
        ],
        shares={
            key: ShareView(share.sides, share.reservations)
            for key, share in partition.transactions.shares.reserved.items()
        },
        payers={
            key: PayerView(_payment(branch), branch.coordination, branch.state)
            for key, branch in partition.branches.payers.items()
        },
        payees={
            key: PayeeView(_payment(branch), branch.state)
            for key, branch in partition.branches.payees.items()
        },
    )


def coordinated_transfers(machine: Machine) -> dict[IdempotencyKey, CoordinatedView]:
    """Return the unfinished transfers of the coordinator's machine."""
    assert isinstance(machine.rules, Coordinator)
    return {
        key: CoordinatedView(_payment(each), each.coordination, each.phase)
        for key, each in machine.rules.running.items()
    }


class KeyView:
    """The idempotency keys of one partition.

    A record has only a fingerprint of what was paid, so accounts and amounts can't be read from it.

    Lookups block, and raise CorruptFileError if a file is damaged.
    """

    def __init__(self, machine: Machine, runs: Sequence[Run]) -> None:
        """`machine` has just been loaded from a snapshot, whose files are the `runs`."""
        self._runs = runs
        self._store = IdempotencyStore()
        """Has only the record that was fetched last."""
        self._store.load_state(machine.rules.outcomes.dump_state())
        layer = machine.partition.layer
        self._in_flight = {*layer.keys.claims}
        """The fingerprints of the keys of unfinished payments and open holds."""
        self._in_flight.update(self._store.hold_fingerprint(*key) for key in layer.holds.open)

    def is_in_flight(self, key: IdempotencyKey) -> bool:
        """Return whether an unfinished payment of one of the partition's accounts has this key."""
        return self._store.fingerprint(*key) in self._in_flight

    def outcome(self, key: IdempotencyKey) -> Outcome | None:
        """Return how this partition's part in a payment ended, or None if it has not.

        A payee's partition keeps that for its branch or share, but not for a credit from an outbox.
        """
        fingerprint = self._store.fingerprint(*key)
        self._fetch(fingerprint)
        record = self._store.get(fingerprint)
        return None if record is None else Outcome(record.reason)

    def refunded_minor(self, original: IdempotencyKey, payer_id: str, payee_id: str) -> int:
        """Return how much of a payment one of the partition's accounts has refunded to another."""
        fingerprint = self._store.refund_fingerprint(original, (payer_id, payee_id))
        self._fetch(fingerprint)
        return self._store.total(fingerprint)

    def first_used(self, account_ids: Texts, ids: Texts, hold_ids: Mapping[int, str]) -> int | None:
        """Return the first row whose key is consumed or in flight, or None if all are new.

        A row has an account and a transaction id. For the rows in `hold_ids`, that hold id counts.
        """
        assert self._store.fingerprints is not None, "a journal begins with an epoch"
        fingerprints: list[bytes] = self._store.fingerprints.of_keys(account_ids, ids).tolist()
        for row, hold_id in hold_ids.items():
            fingerprints[row] = self._store.hold_fingerprint(account_ids[row].decode(), hold_id)
        used = self._in_flight.intersection(fingerprints)
        used.update(sorted_runs.find(self._runs, fingerprints))
        if not used:
            return None
        return next(row for row, each in enumerate(fingerprints) if each in used)

    def _fetch(self, fingerprint: bytes) -> None:
        records = sorted_runs.find(self._runs, [fingerprint])
        records.setdefault(fingerprint, b"")  # an empty record tells the store that there is none
        self._store.prefetch([fingerprint], records)


def _outbox_view(partition: PartitionRules, receiver: int) -> OutboxView:
    unsettled = [
        SentPayment(offset, sequence, _payment(transfer))
        for offset, sequence, transfer in partition.outboxes.unsettled(receiver)
    ]
    return OutboxView(partition.outboxes.next_offset(receiver), unsettled)


def _payment(transfer: HasContent) -> Payment:
    return Payment(
        transfer.from_account_id,
        transfer.to_account_id,
        transfer.amount_minor,
        transfer.currency,
        transfer.transaction_id,
        transfer.memo,
    )
