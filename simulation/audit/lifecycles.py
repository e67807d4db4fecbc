"""The auditor's own transition tables for the branches of a cross-partition transfer.

They are derived from the specification of the four commit protocols rather than from the writer's
code, so they don't share its bugs. A transition that is not in a table is forbidden.
"""

from typing import Final

from msgspec import Struct

from contracts.coordination import Coordination, Step

_C = Coordination


class Effect(Struct, frozen=True):
    """The effect of a step: the next state, and the changes in units of the amount."""

    to: str
    posted: int = 0
    held: int = 0
    incoming: int = 0


FIRST_STATES: Final = {
    _C.CHOREOGRAPHY: Effect("debited", posted=-1, incoming=1),
    _C.ORCHESTRATION: Effect("started"),
    _C.TCC: Effect("started"),
    _C.TWO_PHASE_COMMIT: Effect("started"),
}
"""The state of the payer's branch when the transfer starts."""

FIRST_STEPS: Final = {
    Step.DEBIT: _C.ORCHESTRATION,
    Step.TRY_DEBIT: _C.TCC,
    Step.TRY_CREDIT: _C.TCC,
    Step.PREPARE_DEBIT: _C.TWO_PHASE_COMMIT,
    Step.PREPARE_CREDIT: _C.TWO_PHASE_COMMIT,
}
"""First steps, which validate an account, by protocol. In an orchestration a credit does too."""

PAYER: Final[dict[tuple[str, Step], Effect]] = {
    ("started", Step.DEBIT): Effect("debited", posted=-1, incoming=1),
    ("debited", Step.COMPLETE): Effect("paid", incoming=-1),
    ("debited", Step.REFUND): Effect("kept", posted=1, incoming=-1),
    ("started", Step.TRY_DEBIT): Effect("held", held=1),
    ("held", Step.CONFIRM_DEBIT): Effect("captured", posted=-1, held=-1),
    ("captured", Step.COMPLETE): Effect("paid"),
    ("held", Step.CANCEL_DEBIT): Effect("kept", held=-1),
    ("held", Step.EXPIRE_DEBIT): Effect("kept", held=-1),
    ("started", Step.CANCEL_DEBIT): Effect("kept"),
    ("started", Step.PREPARE_DEBIT): Effect("locked"),
    ("locked", Step.COMMIT_DEBIT): Effect("paid", posted=-1),
    ("locked", Step.ABORT_DEBIT): Effect("kept"),
    ("started", Step.ABORT_DEBIT): Effect("kept"),
}

PAYEE: Final[dict[tuple[str, Step], Effect]] = {
    ("absent", Step.CREDIT): Effect("credited", posted=1),
    ("absent", Step.TRY_CREDIT): Effect("reserved", incoming=1),
    ("reserved", Step.CONFIRM_CREDIT): Effect("credited", posted=1, incoming=-1),
    ("reserved", Step.CANCEL_CREDIT): Effect("rejected", incoming=-1),
    ("absent", Step.CANCEL_CREDIT): Effect("rejected"),
    ("absent", Step.PREPARE_CREDIT): Effect("locked"),
    ("locked", Step.COMMIT_CREDIT): Effect("credited", posted=1),
    ("locked", Step.ABORT_CREDIT): Effect("rejected"),
    ("absent", Step.ABORT_CREDIT): Effect("rejected"),
}

CANCELS: Final = frozenset(
    {Step.CANCEL_DEBIT, Step.CANCEL_CREDIT, Step.ABORT_DEBIT, Step.ABORT_CREDIT}
)
CONFIRMS: Final = frozenset(
    {Step.CONFIRM_DEBIT, Step.CONFIRM_CREDIT, Step.COMMIT_DEBIT, Step.COMMIT_CREDIT}
)

MONEY_HAS_LEFT: Final = frozenset({"debited", "captured", "paid"})
"""States of the payer's branch in which the amount is not on its account."""

MAY_COME_BACK: Final = frozenset({"debited", "held"})
"""States of the payer's branch in which the amount is unavailable, but may still come back."""

SPENT: Final = frozenset({"debited", "held", "locked", "paid"})
"""States of the payer's branch, the first of which counts the amount against a spending limit."""

PROMISED: Final = frozenset({"reserved", "locked"})
"""States of the payee's branch in which the amount counts against a maximum balance."""

ENDED: Final = frozenset({"paid", "kept", "credited", "rejected"})
"""Terminal states of a branch."""

_STEPS_OF_ONE_PROTOCOL: Final = {
    _C.ORCHESTRATION: (Step.DEBIT, Step.CREDIT, Step.REFUND),
    _C.TCC: (
        Step.TRY_DEBIT,
        Step.TRY_CREDIT,
        Step.CONFIRM_DEBIT,
        Step.CONFIRM_CREDIT,
        Step.CANCEL_DEBIT,
        Step.CANCEL_CREDIT,
        Step.EXPIRE_DEBIT,
    ),
    _C.TWO_PHASE_COMMIT: (
        Step.PREPARE_DEBIT,
        Step.PREPARE_CREDIT,
        Step.COMMIT_DEBIT,
        Step.COMMIT_CREDIT,
        Step.ABORT_DEBIT,
        Step.ABORT_CREDIT,
    ),
}

PROTOCOLS_OF_STEP: Final[dict[Step, frozenset[Coordination]]] = {
    Step.COMPLETE: frozenset({_C.ORCHESTRATION, _C.TCC}),
    **{
        step: frozenset({protocol})
        for protocol, steps in _STEPS_OF_ONE_PROTOCOL.items()
        for step in steps
    },
}
