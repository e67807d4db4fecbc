"""The commit protocols for cross-partition transfers, each defined as a table.

If Ann and Bob are in different partitions, her payment has two *branches*: the debit in her
partition, and the credit in his. A protocol's table says which *steps* take each branch from one
state to the next, and what each step does to the account. Such a transition is a *move*.

    lifecycle         the building blocks: branch states, moves and stages
    saga              choreography, which is the default, and orchestration
    tcc               try-confirm-cancel
    two_phase_commit  two-phase commit

`PROTOCOLS` has one table per protocol, and `MOVES` has the moves of all protocols. Postings,
partitions, the coordinator, backups and tests all read these same tables.
"""

from typing import Final

from contracts.coordination import Coordination
from contracts.protocols.lifecycle import FINAL, BranchState, Moves
from contracts.protocols.saga import CHOREOGRAPHY, ORCHESTRATION
from contracts.protocols.tcc import TCC
from contracts.protocols.two_phase_commit import TWO_PHASE_COMMIT

PROTOCOLS: Final = {
    Coordination.CHOREOGRAPHY: CHOREOGRAPHY,
    Coordination.ORCHESTRATION: ORCHESTRATION,
    Coordination.TCC: TCC,
    Coordination.TWO_PHASE_COMMIT: TWO_PHASE_COMMIT,
}

MOVES: Final[Moves] = {
    at: move for protocol in PROTOCOLS.values() for at, move in protocol.moves.items()
}
"""All moves. Protocols that share a (state, step) pair also share its move."""

ALREADY_TAKEN: Final = frozenset(
    (move.to, step) for (_, step), move in MOVES.items() if move.to not in FINAL
)
"""(branch state, step) pairs where the step led to that state, so requesting it is a duplicate."""

ABORTING_STEPS: Final = frozenset(
    step for (_, step), move in MOVES.items() if move.to is BranchState.UNDONE
)
"""Steps that undo or prevent another step."""
