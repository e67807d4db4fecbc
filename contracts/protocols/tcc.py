"""Try, confirm, cancel: both sides set the amount aside, then both or neither take it.

    TRYING (both) ─ both taken ─▶ CONFIRMING_DEBIT ─▶ CONFIRMING_CREDIT ─▶ COMPLETING ─▶ FINISHED
        └ refused, or out of time ─▶ CANCELLING (both) ─▶ FINISHED
                                         ▲
                 CONFIRMING_DEBIT refused: the hold had expired

The payer's hold expires after some time, so its capture comes first and is the point of no return.
Room that is set aside at the payee never expires, so its confirmation can't fail. The client gets
its answer when the payee has the money.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, Move, SideState, Stage, Way

TCC: Final = Way(
    start=Move(SideState.STARTED),
    moves={
        (SideState.STARTED, Step.TRY_DEBIT): Move(SideState.HELD, held=+1, may_be_refused=True),
        (SideState.STARTED, Step.CANCEL_DEBIT): Move(SideState.UNDONE),
        (SideState.HELD, Step.CONFIRM_DEBIT): Move(SideState.CAPTURED, posted=-1, held=-1),
        (SideState.CAPTURED, Step.COMPLETE): Move(SideState.DONE),
        (SideState.HELD, Step.CANCEL_DEBIT): Move(SideState.UNDONE, held=-1),
        (SideState.HELD, Step.EXPIRE_DEBIT): Move(SideState.UNDONE, held=-1),
        (SideState.ABSENT, Step.TRY_CREDIT): Move(
            SideState.RESERVED, incoming=+1, may_be_refused=True, receives=True
        ),
        (SideState.ABSENT, Step.CANCEL_CREDIT): Move(SideState.UNDONE),
        (SideState.RESERVED, Step.CONFIRM_CREDIT): Move(SideState.DONE, posted=+1, incoming=-1),
        (SideState.RESERVED, Step.CANCEL_CREDIT): Move(SideState.UNDONE, incoming=-1),
    },
    first=("trying", "trying"),
    stages={
        "trying": Stage(
            (Step.TRY_DEBIT, Step.TRY_CREDIT), "confirming_debit", "cancelling", times_out=True
        ),
        "confirming_debit": Stage((Step.CONFIRM_DEBIT,), "confirming_credit", "cancelling"),
        "confirming_credit": Stage((Step.CONFIRM_CREDIT,), "completing"),
        "completing": Stage((Step.COMPLETE,), FINISHED),
        "cancelling": Stage((Step.CANCEL_DEBIT, Step.CANCEL_CREDIT), FINISHED),
    },
)
