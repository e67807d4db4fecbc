"""Both sagas: the amount leaves the payer, then reaches the payee or comes back.

While it is in flight, room for it is kept on the payer's account, so a refund always fits.

With choreography, each partition reacts to the other's step:

payer   start: debit ──▶ DEBITED ──┬─ credit taken ───▶ complete
                                   └─ credit refused ─▶ refund
payee   credit ─▶ DONE, or refused

With orchestration, the coordinator asks for the same steps, one after the other.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, Move, Moves, SideState, Stage, Way

_TAKE_FROM_PAYER: Final = Move(SideState.DEBITED, posted=-1, incoming=+1, may_be_refused=True)

_MOVES: Final[Moves] = {
    (SideState.DEBITED, Step.COMPLETE): Move(SideState.DONE, incoming=-1),
    (SideState.DEBITED, Step.REFUND): Move(SideState.UNDONE, posted=+1, incoming=-1),
    (SideState.ABSENT, Step.CREDIT): Move(
        SideState.DONE, posted=+1, may_be_refused=True, receives=True
    ),
}

CHOREOGRAPHY: Final = Way(
    start=_TAKE_FROM_PAYER,
    moves=_MOVES,
    asks={SideState.DEBITED: Step.CREDIT},
    reactions={(Step.CREDIT, True): Step.COMPLETE, (Step.CREDIT, False): Step.REFUND},
)

ORCHESTRATION: Final = Way(
    start=Move(SideState.STARTED),
    moves={(SideState.STARTED, Step.DEBIT): _TAKE_FROM_PAYER, **_MOVES},
    first=("debiting", "debiting"),
    stages={  # none times out: after the debit only an answer tells what to do
        "debiting": Stage((Step.DEBIT,), "crediting", FINISHED),
        "crediting": Stage((Step.CREDIT,), "completing", "refunding"),
        "completing": Stage((Step.COMPLETE,), FINISHED),
        "refunding": Stage((Step.REFUND,), FINISHED),
    },
)
