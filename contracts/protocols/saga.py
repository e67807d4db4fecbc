"""The two sagas: debit the payer, then credit the payee or compensate by returning the amount.

While the amount is in transit, the payer's account reserves headroom, so a return always fits.
Source: Garcia-Molina and Salem, "Sagas" (1987).

With choreography, each partition reacts to the other's event. Whole ranges of transfers make these
moves through an outbox (`writer.core.outbox.outbox`).

payer   start: debit ──▶ DEBITED ──┬─ credit taken ───▶ complete
                                   └─ credit rejected ─▶ refund
payee   credit ─▶ DONE, or rejected

With orchestration, the coordinator requests the same steps in sequence.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, BranchState, Move, Moves, Protocol, Stage

_TAKE_FROM_PAYER: Final = Move(BranchState.DEBITED, posted=-1, incoming=+1, may_be_rejected=True)

_MOVES: Final[Moves] = {
    (BranchState.DEBITED, Step.COMPLETE): Move(BranchState.DONE, incoming=-1),
    (BranchState.DEBITED, Step.REFUND): Move(BranchState.UNDONE, posted=+1, incoming=-1),
    (BranchState.ABSENT, Step.CREDIT): Move(
        BranchState.DONE, posted=+1, may_be_rejected=True, receives=True
    ),
}

CHOREOGRAPHY: Final = Protocol(start=_TAKE_FROM_PAYER, moves=_MOVES)

ORCHESTRATION: Final = Protocol(
    start=Move(BranchState.STARTED),
    moves={(BranchState.STARTED, Step.DEBIT): _TAKE_FROM_PAYER, **_MOVES},
    first=("debiting", "debiting"),
    stages={  # no timeouts: after the debit, only a response can decide the outcome
        "debiting": Stage((Step.DEBIT,), "crediting", FINISHED),
        "crediting": Stage((Step.CREDIT,), "completing", "refunding"),
        "completing": Stage((Step.COMPLETE,), FINISHED),
        "refunding": Stage((Step.REFUND,), FINISHED),
    },
)
