"""Try-confirm-cancel (TCC): both legs reserve the amount, then both confirm or both cancel.

    TRYING (both) ─ both taken ─▶ CONFIRMING_DEBIT ─▶ CONFIRMING_CREDIT ─▶ COMPLETING ─▶ FINISHED
        └ rejected, or timed out ───▶ CANCELLING (both) ─▶ FINISHED
                                         ▲
                 CONFIRMING_DEBIT rejected: the hold had expired

The payer's hold can expire, so its capture comes first and is the point of no return. The payee's
headroom reservation never expires, so its confirmation can't fail. The client receives its response
once the payee has the money.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, LegState, Move, Protocol, Stage

TCC: Final = Protocol(
    start=Move(LegState.STARTED),
    moves={
        (LegState.STARTED, Step.TRY_DEBIT): Move(LegState.HELD, held=+1, may_be_rejected=True),
        (LegState.STARTED, Step.CANCEL_DEBIT): Move(LegState.UNDONE),
        (LegState.HELD, Step.CONFIRM_DEBIT): Move(LegState.CAPTURED, posted=-1, held=-1),
        (LegState.CAPTURED, Step.COMPLETE): Move(LegState.DONE),
        (LegState.HELD, Step.CANCEL_DEBIT): Move(LegState.UNDONE, held=-1),
        (LegState.HELD, Step.EXPIRE_DEBIT): Move(LegState.UNDONE, held=-1),
        (LegState.ABSENT, Step.TRY_CREDIT): Move(
            LegState.RESERVED, incoming=+1, may_be_rejected=True, receives=True
        ),
        (LegState.ABSENT, Step.CANCEL_CREDIT): Move(LegState.UNDONE),
        (LegState.RESERVED, Step.CONFIRM_CREDIT): Move(LegState.DONE, posted=+1, incoming=-1),
        (LegState.RESERVED, Step.CANCEL_CREDIT): Move(LegState.UNDONE, incoming=-1),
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
