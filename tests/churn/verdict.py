"""Decides whether a process's memory has levelled off."""

from collections.abc import Sequence
from statistics import median
from typing import Final

PERIODS: Final = 6
"""A run has this many periods of equal length. In the first two, buffers may still grow."""

GROWTH_MB_MAX: Final = 3.0
"""Allows for fragmentation. In a default run, a leak of 100 bytes per visit exceeds it."""


def levels_mb(samples_mb: Sequence[float]) -> list[float]:
    """Return each period's median, given evenly spaced samples."""
    length = len(samples_mb) // PERIODS
    return [median(samples_mb[at * length : (at + 1) * length]) for at in range(PERIODS)]


def growth_mb(samples_mb: Sequence[float]) -> float:
    """Return by how much the last period's memory exceeds the third one's, half a run earlier."""
    levels = levels_mb(samples_mb)
    return levels[-1] - levels[2]
