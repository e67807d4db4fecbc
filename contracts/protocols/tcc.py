"""Try-confirm-cancel (TCC): both branches reserve the amount, then both confirm or both cancel.

    TRYING (both) ─ both taken ─▶ CONFIRMING_DEBIT ─▶ CONFIRMING_CREDIT ─▶ COMPLETING ─▶ FINISHED
        └ rejected, or timed out ───▶ CANCELLING (both) ─▶ FINISHED
                                         ▲
                 CONFIRMING_DEBIT rejected: the reservation had expired

The payer's reservation can expire, so its confirmation comes first and is the point of no return.
The payee's headroom reservation never expires, so its confirmation can't fail. The client receives
its response once the payee has the money.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, BranchState, Move, Protocol, Stage

TCC: Final = Protocol(
    start=Move(BranchState.STARTED),
    moves={
        (BranchState.STARTED, Step.TRY_DEBIT): Move(
            BranchState.HELD, held=+1, may_be_rejected=True
        ),
        (BranchState.STARTED, Step.CANCEL_DEBIT): Move(BranchState.UNDONE),
        (BranchState.HELD, Step.CONFIRM_DEBIT): Move(BranchState.CAPTURED, posted=-1, held=-1),
        (BranchState.CAPTURED, Step.COMPLETE): Move(BranchState.DONE),
        (BranchState.HELD, Step.CANCEL_DEBIT): Move(BranchState.UNDONE, held=-1),
        (BranchState.HELD, Step.EXPIRE_DEBIT): Move(BranchState.UNDONE, held=-1),
        (BranchState.ABSENT, Step.TRY_CREDIT): Move(
            BranchState.RESERVED, incoming=+1, may_be_rejected=True, receives=True
        ),
        (BranchState.ABSENT, Step.CANCEL_CREDIT): Move(BranchState.UNDONE),
        (BranchState.RESERVED, Step.CONFIRM_CREDIT): Move(BranchState.DONE, posted=+1, incoming=-1),
        (BranchState.RESERVED, Step.CANCEL_CREDIT): Move(BranchState.UNDONE, incoming=-1),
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
