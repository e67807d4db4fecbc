"""A long series of seeds must reach every hard case that this release can reach."""

from contracts.messages.events import JOURNAL_FORMAT, PREVIOUS_JOURNAL_FORMAT
from simulation.cases import EMPTY_CANCEL, FORMAT_RAISED, REQUIRED
from simulation.report import SEEDS_THAT_MUST_REACH_ALL, never_reached
from simulation.run import Outcome


def series_without(missed: str) -> list[Outcome]:
    """Return a long series of passed seeds that reached every required case but one."""
    outcome = Outcome(
        seed=1,
        failure=None,
        trace=[],
        virtual_s=0,
        faults={},
        cases={case: 1 for case in REQUIRED if case != missed},
        outcomes={},
        responses=0,
        queries=0,
        journals=b"",
    )
    return [outcome] * SEEDS_THAT_MUST_REACH_ALL


def test_a_long_series_reports_a_hard_case_that_it_missed() -> None:
    assert never_reached(series_without(EMPTY_CANCEL)) == [EMPTY_CANCEL]


def test_a_series_must_raise_the_journal_format_only_if_the_release_has_a_new_one() -> None:
    has_new_format = JOURNAL_FORMAT > PREVIOUS_JOURNAL_FORMAT
    is_reported = FORMAT_RAISED in never_reached(series_without(FORMAT_RAISED))
    assert is_reported == has_new_format
