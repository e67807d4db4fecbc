"""The commit protocols that make a cross-partition transfer atomic, and their steps.

Journals store these numbers permanently: never renumber, only add.
"""

from enum import IntEnum
from typing import Final


class Coordination(IntEnum):
    """The commit protocol of a transfer."""

    NONE = 0
    """No protocol: a single event in one partition is enough."""
    CHOREOGRAPHY = 1
    """Saga: each partition reacts to the other's event."""
    ORCHESTRATION = 2
    """Saga: the coordinator requests the debit, then the credit, and a return if that fails."""
    TCC = 3
    """Try-confirm-cancel: both branches reserve the amount, then both confirm or both cancel."""
    TWO_PHASE_COMMIT = 4
    """Both accounts are locked while the coordinator collects votes."""


COORDINATION_NAMES: Final = {
    Coordination.NONE: "none",
    Coordination.CHOREOGRAPHY: "choreography",
    Coordination.ORCHESTRATION: "orchestration",
    Coordination.TCC: "tcc",
    Coordination.TWO_PHASE_COMMIT: "2pc",
}
"""Protocol names in the API and in settings."""


class Step(IntEnum):
    """One action of a transfer's payer branch or payee branch."""

    DEBIT = 1
    """Take the amount from the payer. It is in transit until the payee has it."""
    CREDIT = 2
    """Give the amount to the payee."""
    COMPLETE = 3
    """End the transfer at the payer, because the payee has the amount."""
    REFUND = 4
    """Give the amount back to the payer, because the payee rejected it."""
    TRY_DEBIT = 11
    """Reserve the amount on the payer's account."""
    TRY_CREDIT = 12
    """Reserve headroom for the amount on the payee's account."""
    CONFIRM_DEBIT = 13
    """Spend the reservation. This is the point of no return."""
    CONFIRM_CREDIT = 14
    CANCEL_DEBIT = 15
    """Release the reservation, or make sure that none is made later."""
    CANCEL_CREDIT = 16
    EXPIRE_DEBIT = 17
    """Release a reservation that has expired. The partition takes this step on its own."""
    PREPARE_DEBIT = 21
    """Lock the payer's account and vote."""
    PREPARE_CREDIT = 22
    COMMIT_DEBIT = 23
    COMMIT_CREDIT = 24
    ABORT_DEBIT = 25
    ABORT_CREDIT = 26


class Sides(IntEnum):
    """The parts of a partition's share of a transaction. They combine as bits."""

    NONE = 0
    DEBITS = 1
    """Its payers: their owners, idempotency keys and funds."""
    CREDITS = 2
    """Its payees, and their headroom."""
    BOTH = 3


COORDINATED: Final = frozenset(
    {Coordination.ORCHESTRATION, Coordination.TCC, Coordination.TWO_PHASE_COMMIT}
)
"""Protocols that need the coordinator."""

CREDIT_STEPS: Final = frozenset(step for step in Step if step.name.endswith("CREDIT"))
"""Steps of the payee's branch."""
