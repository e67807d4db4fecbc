"""The summary report for a series of runs."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from simulation.cases import REQUIRED
from simulation.run import Outcome

SEEDS_THAT_MUST_REACH_ALL: int = 200
"""A shorter series is not required to reach every hard case."""


def never_reached(outcomes: Sequence[Outcome]) -> list[str]:
    """Return the hard cases that this series should have reached and didn't."""
    if len(outcomes) < SEEDS_THAT_MUST_REACH_ALL:
        return []
    cases = _total(outcome.cases for outcome in outcomes)
    return [case for case in REQUIRED if not cases[case]]


def report(outcomes: Sequence[Outcome]) -> Iterator[str]:
    """Yield the lines of the report."""
    hours = sum(outcome.virtual_s for outcome in outcomes) / 3_600
    responses = sum(outcome.responses for outcome in outcomes)
    queries = sum(outcome.queries for outcome in outcomes)
    yield f"{len(outcomes)} seeds, {hours:.1f} simulated hours"
    yield f"{responses} command responses and {queries} query responses, all as predicted"
    yield from _table("outcomes of transfers", _total(outcome.outcomes for outcome in outcomes))
    yield from _table("faults", _total(outcome.faults for outcome in outcomes))
    yield from _table("hard cases", _total(outcome.cases for outcome in outcomes), REQUIRED)
    for case in never_reached(outcomes):
        yield f"NEVER REACHED: {case}"
    for outcome in outcomes:
        if outcome.failure is not None:
            yield f"FAILED: seed {outcome.seed}: {outcome.failure.splitlines()[-1]}"


def _total(counts: Iterable[dict[str, int]]) -> Counter[str]:
    total = Counter[str]()
    for count in counts:
        total.update(count)
    return total


def _table(title: str, counts: Counter[str], also: Iterable[str] = ()) -> Iterator[str]:
    yield f"{title}:"
    for name in sorted({*counts, *also}):
        yield f"  {counts[name]:>9} {name}"
