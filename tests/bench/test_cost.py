"""`make cost` gives a verdict."""

from bench.cost import over_budget


def test_a_count_fails_above_two_percent_or_without_a_baseline() -> None:
    baseline = {"cheaper": 1_000, "at the bound": 1_000, "above it": 1_000}
    counts = {"cheaper": 900, "at the bound": 1_020, "above it": 1_021, "new": 1}
    assert over_budget(counts, baseline) == ["above it", "new"]
