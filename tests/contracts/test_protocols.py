"""The tables of the four commit protocols are complete."""

from contracts import coordination
from contracts.coordination import Step
from contracts.protocols import ABORTING_STEPS, MOVES, PROTOCOLS
from contracts.protocols.lifecycle import FINAL, FINISHED, BranchState

RESERVATION_ENDED = (Step.CONFIRM_DEBIT,)
"""The step that is rejected if the payer's reservation has expired."""


def test_every_stage_leads_to_the_end_and_handles_a_rejection() -> None:
    rejectable = {step for (_, step), move in MOVES.items() if move.may_be_rejected}
    for protocol in coordination.COORDINATED:
        stages, ends = PROTOCOLS[protocol].stages, {FINISHED}
        for _ in stages:
            ends |= {name for name, stage in stages.items() if stage.then in ends}
        assert {*stages, FINISHED} == ends
        assert set(PROTOCOLS[protocol].first) <= set(stages)
        for stage in stages.values():
            may_be_rejected = (
                not rejectable.isdisjoint(stage.steps) or stage.steps == RESERVATION_ENDED
            )
            assert (stage.otherwise in ends) == may_be_rejected
            assert stage.otherwise or not stage.times_out


def test_a_step_from_the_same_state_has_the_same_effect_in_all_protocols() -> None:
    for protocol in PROTOCOLS.values():
        assert protocol.moves.items() <= MOVES.items()


def test_every_started_branch_can_commit_and_abort() -> None:
    for move in MOVES.values():
        if move.to not in FINAL:
            ends = {after.to for (state, _), after in MOVES.items() if state is move.to}
            no_return = move.to is BranchState.CAPTURED
            assert ends & FINAL == ({BranchState.DONE} if no_return else set(FINAL) & ends)
            assert BranchState.UNDONE in ends or no_return
    assert Step.REFUND in ABORTING_STEPS


def test_the_protocols_that_need_the_coordinator_are_those_that_it_drives() -> None:
    assert {
        protocol for protocol, table in PROTOCOLS.items() if table.stages
    } == coordination.COORDINATED
