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
    """The rules for one partition's transfers. All state is in the account layer and engines."""

    def __init__(self, layer: AccountLayer, outboxes: Outboxes, branches: Branches) -> None:
        self._number = layer.owners.partition
        self._slots = layer.owners.slots
        self._layer = layer
        self._outboxes = outboxes
        self._branches = branches

    def decide(self, command: Transfer) -> Event | Blocked | Awaits | None:
        """Return the event that a transfer causes, or what it must wait for.

        Return None if its destination has no capacity, so that its proxy must resend it.
        """
        # Checks run in this order: partition, caller, duplicate, capacity, locks, then those of
        # the Rejection enum. The caller comes before the duplicate, so that an unauthorised caller
        # can't consume an owner's idempotency keys.
        if self._slots.partition_of(command.from_account_id) != self._number:
            return _rejected(command, Rejection.WRONG_PARTITION)
        caller = command.caller
        if caller is not None and not self._layer.owners.may_debit(caller, command.from_account_id):
            return self._decide_unauthorised(command)
        if duplicate := self._decide_duplicate(command):
            return duplicate
        decided = self._decide_new(command)
        return _rejected(command, decided) if isinstance(decided, Rejection) else decided

    def _decide_unauthorised(self, command: Transfer) -> Event | Awaits:
        """Forbid a transfer, unless the payer's former owner retries one of its own."""
        if not self._layer.owners.was_former_owner_at_request(command.caller, key_of(command)):
            return TransferForbidden()
        return self._decide_duplicate(command) or TransferForbidden()

    def _decide_duplicate(self, command: Transfer) -> Event | Awaits | None:
        """Return the event for an idempotency key that is already used, or None if it is free."""
        key = key_of(command)
        state = self._layer.keys.lookup(key)
        if state is None:
            return None
        decided = decide_duplicate(key, state, self._layer.outcomes.content(command))
        if decided is None:
            return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
        return decided

    def _decide_new(self, command: Transfer) -> Event | Rejection | Blocked | Awaits | None:
        """Decide a transfer whose idempotency key is free."""
        receiver = self._slots.partition_of(command.to_account_id)
        if receiver == self._number:
            if verdict := self._layer.checks.transfer(command):
                return verdict
            # Most events are made here, and naming the fields is faster than `content_of`.
            return TransferCompleted(
                command.from_account_id,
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
