"""Commit protocol messages between partitions. Amounts are in minor units.

Only writers may publish to the step subjects, because a forged credit would create money.
"""

from contracts.coordination import Coordination, Step
from contracts.messages.commands import Amount, Currency, Id, Reference
from contracts.messages.strict import StrictStruct
from contracts.rejections import Rejection


class Coordinate(StrictStruct, frozen=True, tag=1):
    """A request from the payer's partition that the coordinator drive a transfer."""

    from_account_id: Id
    to_account_id: Id
    amount_minor: Amount
    currency: Currency
    transaction_id: Id
    coordination: Coordination
    reference: Reference = ""


class TakeStep(StrictStruct, frozen=True, tag=2):
    """A request that a partition take a step and respond. Idempotent, so safe to resend."""

    step: Step
    from_account_id: Id
    to_account_id: Id
    amount_minor: Amount
    currency: Currency
    transaction_id: Id
    reply_to: int
    """Partition that receives the response."""
    reason: Rejection | None = None
    """Why the transfer is being aborted; set on steps that undo or prevent another."""
    reference: Reference = ""


class StepResponse(StrictStruct, frozen=True, tag=3):
    """Confirms that a step was taken, now or earlier, or gives the reason it was rejected."""

    step: Step
    from_account_id: Id
    transaction_id: Id
    reason: Rejection | None


class Tick(StrictStruct, frozen=True, tag=4):
    """A timer event: the partition does what is due, and resends steps that have no response."""

    epoch: int
    """Epoch in which the tick was sent. Later epochs ignore it."""


StepMessage = Coordinate | TakeStep | StepResponse | Tick
