"""Means and paired ratios, with their standard errors."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import exp, log, sqrt
from statistics import fmean, geometric_mean, stdev
from typing import Final

PAIRS_HEAD: Final = ("workload", "baseline", "this release", "paired ratio")
LIVE_HEAD: Final = ("watched", "without subscribers", "with them", "paired ratio")


@dataclass(frozen=True)
class Pairs:
    """A figure of two releases or setups, round by round."""

    title: str
    before: list[float]
    after: list[float]


def pairs_row(pairs: Pairs) -> tuple[str, ...]:
    """Return the texts under PAIRS_HEAD. The means are geometric, so they agree with the ratio."""
    means = (f"{geometric_mean(each):,.0f}" for each in (pairs.before, pairs.after))
    return pairs.title, *means, ratio_text(pairs.before, pairs.after)


def mean_text(samples: Sequence[float]) -> str:
    """Return the mean and its standard error.

    >>> mean_text([2, 4])
    '3.0 ± 1.0'
    """
    if len(samples) == 1:
        return f"{samples[0]:.1f}"
    return f"{fmean(samples):.1f} ± {_standard_error(samples):.1f}"


def ratio_text(before: Sequence[float], after: Sequence[float]) -> str:
    """Return the geometric mean of the pairs' ratios, and its standard error.

    A drift that hits both sides of a pair cancels out, and noise is not taken for a gain:

    >>> ratio_text([100, 200], [150, 300])
    '1.50 ± 0.00'
    >>> ratio_text([100, 200], [200, 100])
    '1.00 ± 0.69'
    """
    if min(*before, *after) <= 0:
        return "too noisy"
    logs = [log(new / old) for old, new in zip(before, after, strict=True)]
    ratio = exp(fmean(logs))
    if len(logs) == 1:
        return f"{ratio:.2f}"
    return f"{ratio:.2f} ± {ratio * _standard_error(logs):.2f}"


def _standard_error(samples: Sequence[float]) -> float:
    return stdev(samples) / sqrt(len(samples))
