"""The terms in which a way of coordination is written down: sides, moves and stages.

A transfer between partitions has two sides, the payer's and the payee's, each kept by its own
partition. A step takes one side from a state to the next, and changes the account as its `Move`
says. The driver asks for the steps. It is the payer's partition (`asks` and `reactions`) or the
coordinator (`stages`).
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from msgspec import Struct

from contracts.coordination import Step


class LegState(IntEnum):
    """The state of one side of a transfer."""

    ABSENT = 0
    """The payee's side before its first step."""
    STARTED = 1
    """The payer's side before its first step: the transaction id is used, nothing has moved."""
    DEBITED = 2
    """The amount has left the payer, and may still come back."""
    HELD = 3
    """The amount is set aside on the payer's account."""
    RESERVED = 4
    """Room for the amount is set aside on the payee's account."""
    LOCKED = 5
    """The account is locked, and the vote was yes."""
    CAPTURED = 6
    """The amount has left the payer for good and will reach the payee."""
    DONE = 7
    """The side has done its part for good."""
    UNDONE = 8
    """The side gave up: nothing moved here, or it was moved back."""


FINAL: Final = frozenset({LegState.DONE, LegState.UNDONE})


class Move(Struct, frozen=True):
    """The effect of a step: the next state, and changes of the account in units of the amount."""

    to: LegState
    posted: int = 0
    held: int = 0
    incoming: int = 0
    """Room kept free below the largest balance."""
    may_be_rejected: bool = False
    """The side checks its account first. Other steps are never rejected."""
    receives: bool = False
    """The check is for room, not for funds."""


Moves = Mapping[tuple[LegState, Step], Move]
"""The move that a step makes from a state."""


class Stage(Struct, frozen=True):
    """Steps that the coordinator asks for at the same time, and where their answers lead."""

    steps: tuple[Step, ...]
    then: str
    """The next stage when all steps were taken."""
    otherwise: str | None = None
    """The next stage as soon as one was rejected. None: no step is ever rejected."""
    times_out: bool = False
    """Whether the next stage is `otherwise` too when STEP_RESPONSE_TICKS_MAX ticks passed."""


FINISHED: Final = "finished"
"""Comes after the last stage."""


class Phase(Struct, frozen=True, array_like=True):
    """The coordinator's place in a transfer."""

    stage: str
    awaited: tuple[Step, ...]
    """Steps of this stage without an answer. None when the transfer is finished."""


class Protocol(Struct, frozen=True):
    """One way of coordination."""

    start: Move
    """The effect of the start on the payer's side."""
    moves: Moves
    asks: Mapping[LegState, Step] = {}
    """State of the payer's side → the step that it asks of the payee's partition."""
    reactions: Mapping[tuple[Step, bool], Step] = {}
    """(asked step, whether it was taken) → the payer's own next step."""
    stages: Mapping[str, Stage] = {}
    """The coordinator's stages. Empty if the payer's partition drives."""
    first: tuple[str, str] = ("", "")
    """The first stage if the payer's id is the smaller one, and if the payee's is."""

    def begun(self, payer_id: str, payee_id: str) -> Phase:
        """Return the coordinator's first phase."""
        return self._enter(self.first[payer_id > payee_id])

    def answered(self, phase: Phase, step: Step, *, is_taken: bool) -> Phase | None:
        """Return the phase after an answer, None if it is late."""
        stage = self.stages[phase.stage]
        if step not in phase.awaited or not (is_taken or stage.otherwise):
            return None
        if not is_taken:
            return self._enter(stage.otherwise)
        awaited = tuple(each for each in phase.awaited if each is not step)
        return Phase(phase.stage, awaited) if awaited else self._enter(stage.then)

    def timed_out(self, phase: Phase) -> Phase | None:
        """Return the phase after too long a silence, None if the coordinator goes on waiting."""
        stage = self.stages[phase.stage]
        return self._enter(stage.otherwise) if stage.times_out else None

    def _enter(self, stage: str | None) -> Phase:
        assert stage is not None, "a stage that is left early says where to"
        return Phase(stage, () if stage == FINISHED else self.stages[stage].steps)
