"""The building blocks of a commit protocol: branch states, moves and stages.

A cross-partition transfer has two branches, the payer's and the payee's, each owned by its own
partition. A step takes one branch to its next state and changes the account as its `Move`
specifies. The coordinator requests the steps (`stages`).
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from msgspec import Struct

from contracts.coordination import Step


class BranchState(IntEnum):
    """The state of one branch of a transfer."""

    ABSENT = 0
    """The payee's branch before its first step."""
    STARTED = 1
    """The payer's branch before its first step: the idempotency key is consumed, nothing moved."""
    DEBITED = 2
    """The amount has left the payer, and may still come back."""
    HELD = 3
    """The amount is reserved in the payer's account."""
    RESERVED = 4
    """Headroom for the amount is reserved in the payee's account."""
    LOCKED = 5
    """The account is locked, and the vote was yes."""
    CAPTURED = 6
    """The amount has irrevocably left the payer and will reach the payee."""
    DONE = 7
    """The branch has committed."""
    UNDONE = 8
    """The branch has aborted: nothing moved here, or it was returned."""


FINAL: Final = frozenset({BranchState.DONE, BranchState.UNDONE})


class Move(Struct, frozen=True):
    """The effect of a step: the next state, and changes of the account in units of the amount."""

    to: BranchState
    posted: int = 0
    held: int = 0
    incoming: int = 0
    """Headroom reserved below the maximum balance."""
    may_be_rejected: bool = False
    """Whether the branch checks its account first. Other steps are never rejected."""
    receives: bool = False
    """Whether that check is for headroom rather than funds."""


Moves = Mapping[tuple[BranchState, Step], Move]
"""The move that a step makes from a state."""


class Stage(Struct, frozen=True):
    """Steps that the coordinator requests concurrently, and the stages that can follow."""

    steps: tuple[Step, ...]
    then: str
    """The next stage when all steps were taken."""
    otherwise: str | None = None
    """The next stage as soon as one was rejected. None: no step is ever rejected."""
    times_out: bool = False
    """Whether the stage also moves to `otherwise` after STEP_RESPONSE_TICKS_MAX ticks."""


FINISHED: Final = "finished"
"""The terminal stage."""


class Phase(Struct, frozen=True, array_like=True):
    """The coordinator's progress in a transfer."""

    stage: str
    awaited: tuple[Step, ...]
    """Steps of this stage that have no response yet. Empty once the transfer is finished."""


class Protocol(Struct, frozen=True):
    """The transition tables of one commit protocol."""

    start: Move
    """The effect of starting the transfer on the payer's branch."""
    moves: Moves
    stages: Mapping[str, Stage] = {}
    """The coordinator's stages. Empty for choreography."""
    first: tuple[str, str] = ("", "")
    """The first stage: (if the payer's id sorts first, if the payee's does)."""

    def first_phase(self, payer_id: str, payee_id: str) -> Phase:
        """Return the coordinator's first phase."""
        return self._enter(self.first[payer_id > payee_id])

    def after_response(self, phase: Phase, step: Step, *, is_taken: bool) -> Phase | None:
        """Return the phase after a step's response, or None if the response is stale."""
        stage = self.stages[phase.stage]
        if step not in phase.awaited or not (is_taken or stage.otherwise):
            return None
        if not is_taken:
            return self._enter(stage.otherwise)
        awaited = tuple(other for other in phase.awaited if other is not step)
        return Phase(phase.stage, awaited) if awaited else self._enter(stage.then)

    def timed_out(self, phase: Phase) -> Phase | None:
        """Return the phase after a timeout, or None if this stage never times out."""
        stage = self.stages[phase.stage]
        return self._enter(stage.otherwise) if stage.times_out else None

    def _enter(self, stage: str | None) -> Phase:
        assert stage is not None, "a stage that can fail names its successor"
        return Phase(stage, () if stage == FINISHED else self.stages[stage].steps)
