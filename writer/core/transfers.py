"""Decides a single transfer within the partition, or passes it to the engine of its protocol."""

from typing import Final

from contracts.coordination import Coordination
from contracts.messages.commands import Transfer
from contracts.messages.events import Event, TransferCompleted, TransferForbidden, TransferRejected
from contracts.rejections import Rejection
from writer.core.accounts.keys import content_of, decide_duplicate, key_of
from writer.core.accounts.layer import AccountLayer
from writer.core.coordination.branches import Branches
from writer.core.outbox.outbox import Outboxes
from writer.core.rules import Awaits, Blocked

_CHOREOGRAPHY: Final = Coordination.CHOREOGRAPHY  # an enum's members cost more to look up


class Transfers:
    """The rules for one partition's transfers. The parts that it is given hold their state."""

    def __init__(self, layer: AccountLayer, outboxes: Outboxes, branches: Branches) -> None:
        self._number = layer.owners.partition
        self._slots = layer.owners.slots
        self._layer = layer
        self._outboxes = outboxes
        self._branches = branches

    def decide(self, command: Transfer) -> Event | Blocked | Awaits | None:
        """See `Partition.decide`."""
        # Checks run in this order: partition, caller, duplicate, capacity, locks, then those of
        # the Rejection enum. An unauthorised caller can't consume an owner's idempotency keys, and
        # a former owner can only retry its own transfers.
        if self._slots.partition_of(command.from_account_id) != self._number:
            return _rejected(command, Rejection.WRONG_PARTITION)
        caller, owners = command.caller, self._layer.owners
        if caller is not None and not owners.may_debit(caller, command.from_account_id):
            is_own = owners.owned_when_made(caller, key_of(command))
            return (self._decide_duplicate(command) if is_own else None) or TransferForbidden()
        decided = self._decide_duplicate(command) or self._decide_new(command)
        return _rejected(command, decided) if isinstance(decided, Rejection) else decided

    def _decide_duplicate(self, command: Transfer) -> Event | Awaits | None:
        """Return the event for an idempotency key that is already used, or None if it is free."""
        key = key_of(command)
        state = self._layer.keys.lookup(key)
        if state is None:
            return None
        decided = decide_duplicate(key, state, self._layer.outcomes.content(command))
        return decided or _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)

    def _decide_new(self, command: Transfer) -> Event | Rejection | Blocked | Awaits | None:
        receiver = self._slots.partition_of(command.to_account_id)
        if receiver == self._number:
            return self._layer.checks.transfer(command) or TransferCompleted(
                command.from_account_id,  # field by field, because most events are made here
                command.to_account_id,
                command.amount_minor,
                command.currency,
                command.transaction_id,
                command.memo,
            )
        if command.coordination is _CHOREOGRAPHY:
            return self._outboxes.decide_send(command, receiver)
        return self._branches.decide_start(command)


def _rejected(command: Transfer, reason: Rejection) -> TransferRejected:
    return TransferRejected(*content_of(command), reason, command.memo)
