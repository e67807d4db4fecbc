"""Two-phase commit: lock both accounts and vote, then commit both or abort both.

    PREPARING first ─ yes ─▶ PREPARING second ─ yes ─▶ COMMITTING credit ─▶ debit ─▶ FINISHED
        └ no, or timed out       └ no, or timed out
                 └────────────────────┴─▶ ABORTING (both) ─▶ FINISHED

The two accounts are locked one at a time in id order, which prevents deadlock. A branch that voted
yes keeps its lock until it learns the outcome. The payee's branch commits first, so the payee has
the money by the time the client receives its response.
"""

from typing import Final

from contracts.coordination import Step
from contracts.protocols.lifecycle import FINISHED, BranchState, Move, Protocol, Stage

_DEBIT: Final = (Step.PREPARE_DEBIT,)
_CREDIT: Final = (Step.PREPARE_CREDIT,)

TWO_PHASE_COMMIT: Final = Protocol(
    start=Move(BranchState.STARTED),
    moves={
        (BranchState.STARTED, Step.PREPARE_DEBIT): Move(BranchState.LOCKED, may_be_rejected=True),
        (BranchState.STARTED, Step.ABORT_DEBIT): Move(BranchState.UNDONE),
        (BranchState.LOCKED, Step.COMMIT_DEBIT): Move(BranchState.DONE, posted=-1),
        (BranchState.LOCKED, Step.ABORT_DEBIT): Move(BranchState.UNDONE),
        (BranchState.ABSENT, Step.PREPARE_CREDIT): Move(
            BranchState.LOCKED, may_be_rejected=True, receives=True
        ),
        (BranchState.ABSENT, Step.ABORT_CREDIT): Move(BranchState.UNDONE),
        (BranchState.LOCKED, Step.COMMIT_CREDIT): Move(BranchState.DONE, posted=+1),
        (BranchState.LOCKED, Step.ABORT_CREDIT): Move(BranchState.UNDONE),
    },
    first=("preparing_debit_first", "preparing_credit_first"),
    stages={
        "preparing_debit_first": Stage(
            _DEBIT, "preparing_credit_second", "aborting", times_out=True
        ),
        "preparing_credit_second": Stage(_CREDIT, "committing_credit", "aborting", times_out=True),
        "preparing_credit_first": Stage(
            _CREDIT, "preparing_debit_second", "aborting", times_out=True
        ),
        "preparing_debit_second": Stage(_DEBIT, "committing_credit", "aborting", times_out=True),
        "committing_credit": Stage((Step.COMMIT_CREDIT,), "committing_debit"),
        "committing_debit": Stage((Step.COMMIT_DEBIT,), FINISHED),
        "aborting": Stage((Step.ABORT_DEBIT, Step.ABORT_CREDIT), FINISHED),
    },
)
