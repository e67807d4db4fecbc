"""Messages between partitions about transfers between partitions. Amounts are minor units.

Only writers may publish to the subjects of steps, because a forged credit would make money.
"""

from contracts.coordination import Coordination, Step
from contracts.messages.commands import Amount, Currency, Id, Reference
from contracts.messages.exact import Exact
from contracts.rejections import Rejection


class Coordinate(Exact, frozen=True, tag=1):
    """Ask the coordinator to drive a transfer. Sent by the payer's partition."""

    from_account_id: Id
    to_account_id: Id
    amount_minor: Amount
    currency: Currency
    transaction_id: Id
    coordination: Coordination
    reference: Reference = ""


class TakeStep(Exact, frozen=True, tag=2):
    """Ask a partition to take a step and to answer. May be sent any number of times."""

    step: Step
    from_account_id: Id
    to_account_id: Id
    amount_minor: Amount
    currency: Currency
    transaction_id: Id
    reply_to: int
    """Partition that gets the answer."""
    reason: Rejection | None = None
    """Reason for which the transfer is given up, in a step that undoes something."""
    reference: Reference = ""


class StepResponse(Exact, frozen=True, tag=3):
    """Answer that a step was taken, now or earlier, or why it was rejected."""

    step: Step
    from_account_id: Id
    transaction_id: Id
    reason: Rejection | None


class Tick(Exact, frozen=True, tag=4):
    """Tell a partition that time has passed: it does what is due, and repeats unanswered steps."""

    epoch: int
    """Epoch in which the tick was sent. In a later one it is ignored."""


StepMessage = Coordinate | TakeStep | StepResponse | Tick
