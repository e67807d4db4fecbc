"""The ways to make a transfer between partitions all-or-nothing, each a table.

`PROTOCOLS` has one table for each way. `MOVES` holds everything that their steps do to accounts.
Postings, partitions, the coordinator, backups and tests read the same tables.
"""

from typing import Final

from contracts.coordination import Coordination
from contracts.protocols.lifecycle import FINAL, LegState, Moves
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
"""All moves. Where two ways have the same state and step, they also have the same move."""

TAKEN_BEFORE: Final = frozenset(
    (move.to, step) for (_, step), move in MOVES.items() if move.to not in FINAL
)
"""(state of a side, step) of steps that led to this state: such a step is a repeat."""

GIVING_UP: Final = frozenset(
    step for (_, step), move in MOVES.items() if move.to is LegState.UNDONE
)
"""Steps that undo or prevent another step."""
