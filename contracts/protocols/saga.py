"""Both sagas: the amount leaves the payer, then reaches the payee or comes back.

While it is in flight, room for it is kept on the payer's account, so a refund always fits.

With choreography, each partition reacts to the other's step:

payer   start: debit ──▶ DEBITED ──┬─ credit taken ───▶ complete
                                   └─ credit rejected ─▶ refund
payee   credit ─▶ DONE, or rejected

With orchestration, the coordinator asks for the same steps, one after the other.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, LegState, Move, Moves, Protocol, Stage

_TAKE_FROM_PAYER: Final = Move(LegState.DEBITED, posted=-1, incoming=+1, may_be_rejected=True)

_MOVES: Final[Moves] = {
    (LegState.DEBITED, Step.COMPLETE): Move(LegState.DONE, incoming=-1),
    (LegState.DEBITED, Step.REFUND): Move(LegState.UNDONE, posted=+1, incoming=-1),
    (LegState.ABSENT, Step.CREDIT): Move(
        LegState.DONE, posted=+1, may_be_rejected=True, receives=True
    ),
}

CHOREOGRAPHY: Final = Protocol(
    start=_TAKE_FROM_PAYER,
    moves=_MOVES,
    asks={LegState.DEBITED: Step.CREDIT},
    reactions={(Step.CREDIT, True): Step.COMPLETE, (Step.CREDIT, False): Step.REFUND},
)

ORCHESTRATION: Final = Protocol(
    start=Move(LegState.STARTED),
    moves={(LegState.STARTED, Step.DEBIT): _TAKE_FROM_PAYER, **_MOVES},
    first=("debiting", "debiting"),
    stages={  # none times out: after the debit only an answer tells what to do
        "debiting": Stage((Step.DEBIT,), "crediting", FINISHED),
        "crediting": Stage((Step.CREDIT,), "completing", "refunding"),
        "completing": Stage((Step.COMPLETE,), FINISHED),
        "refunding": Stage((Step.REFUND,), FINISHED),
    },
)
