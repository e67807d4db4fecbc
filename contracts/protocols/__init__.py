"""The commit protocols for cross-partition transfers, each defined as a table.

`PROTOCOLS` has one table per protocol, and `MOVES` has every effect of their steps on accounts.
Postings, partitions, the coordinator, backups and tests all read the same tables.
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
