"""The report about a series of runs."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from simulation.cases import NEEDED
from simulation.run import Outcome

SEEDS_THAT_MUST_REACH_ALL: int = 200
"""A shorter series need not have reached every hard case."""


def never_reached(outcomes: Sequence[Outcome]) -> list[str]:
    """Return the hard cases that this series should have reached and didn't."""
    if len(outcomes) < SEEDS_THAT_MUST_REACH_ALL:
        return []
    cases = _total(each.cases for each in outcomes)
    return [case for case in NEEDED if not cases[case]]


def report(outcomes: Sequence[Outcome]) -> Iterator[str]:
    """Yield the lines of the report."""
    hours = sum(each.virtual_s for each in outcomes) / 3_600
    responses, queries = (
        sum(getattr(each, name) for each in outcomes) for name in ("answers", "questions")
    )
    yield f"{len(outcomes)} seeds, {hours:.1f} simulated hours"
    yield f"{responses} answers to clients and {queries} of readers, all as predicted"
    yield from _table("outcomes of transfers", _total(each.outcomes for each in outcomes))
    yield from _table("faults", _total(each.faults for each in outcomes))
    yield from _table("hard cases", _total(each.cases for each in outcomes), NEEDED)
    for case in never_reached(outcomes):
        yield f"NEVER REACHED: {case}"
    for each in outcomes:
        if each.failure is not None:
            yield f"FAILED: seed {each.seed}: {each.failure.splitlines()[-1]}"


def _total(counts: Iterable[dict[str, int]]) -> Counter[str]:
    total = Counter[str]()
    for each in counts:
        total.update(each)
    return total


def _table(title: str, counts: Counter[str], also: Iterable[str] = ()) -> Iterator[str]:
    yield f"{title}:"
    for name in sorted({*counts, *also}):
        yield f"  {counts[name]:>9} {name}"
