"""EwalletMemoryFilling warns at least two weeks before a process reaches 90 %, and only then.

A case gives the percentage in use as a function of the hour.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from tests.monitoring.files import ALERTS
from tests.monitoring.trends import Series, check_trend, firing_at

pytestmark = pytest.mark.external

NAME: Final = "EwalletMemoryFilling"
DAY: Final = 24
HOURS: Final = range(56 * DAY)

Usage = Callable[[int], float]

_firing = partial(firing_at, NAME)
_check = partial(check_trend, NAME, "ewallet_memory_used_ratio")


def steady(hour: int) -> float:
    """A million payments a day, in a reader with the chart's limit."""
    return 50 + 0.75 * hour / DAY


def memory(usage: Usage, process: str = "reader-a-1") -> Series:
    """Return a process's samples, which have whole percents."""
    return {f'job="ewallet",process="{process}"': [int(usage(hour)) / 100 for hour in HOURS]}


def restarted_daily(usage: Usage) -> Series:
    """Return the series of a writer that has a new id each day, and starts with less memory."""
    series: Series = {}
    for day in range(len(HOURS) // DAY):
        warming = memory(lambda hour: usage(hour) - 20 * (hour % DAY < 6), f"writer-{day}")
        ((labels, used),) = warming.items()
        series[labels] = [used[hour] if hour // DAY == day else None for hour in HOURS]
    return series


FILLING: Final[dict[str, Series]] = {
    "a million payments a day": memory(steady),
    "with flushes": memory(lambda hour: steady(hour) - 5 * (hour % 4)),
    "with daily restarts": restarted_daily(steady),
    "beside an emptier reader": memory(steady) | memory(lambda _: 10, "reader-b-1"),
    "a backup service, which needs its memory only for snapshots": memory(
        lambda hour: 8 if hour % 6 else steady(hour), "backup-service"
    ),
}

LASTING: Final[dict[str, Series]] = {
    "an idle wallet": memory(lambda _: 80),
    "a wallet that has months left": memory(lambda hour: 50 + 0.2 * hour / DAY),
    "a new wallet warms up for two days": memory(lambda hour: 10 + 65 * min(hour / (2 * DAY), 1)),
    "an old wallet imports accounts": memory(lambda hour: 30 if hour < 20 * DAY else 75),
    "a weekly peak": memory(lambda hour: 80 if hour // DAY % 7 == 6 else 40),
    "a proxy, which keeps no history": memory(steady, "proxy-1"),
}


@pytest.mark.parametrize("claim", FILLING)
def test_the_warning_begins_two_to_five_weeks_ahead_and_lasts(claim: str, tmp_path: Path) -> None:
    full = next(hour for hour in HOURS if steady(hour) >= 90)
    quiet = _firing(range(full - 35 * DAY), is_firing=False)
    firing = _firing(range(full - 14 * DAY, full), is_firing=True)
    _check(tmp_path, FILLING[claim], promql_expr_test=quiet + firing)


@pytest.mark.parametrize("claim", LASTING)
def test_memory_that_will_last_raises_no_warning(claim: str, tmp_path: Path) -> None:
    _check(tmp_path, LASTING[claim], promql_expr_test=_firing(HOURS, is_firing=False))


def test_the_warning_ends_a_day_after_the_limit_is_raised(tmp_path: Path) -> None:
    raised = 45 * DAY
    series = memory(lambda hour: steady(hour) / (2 if hour >= raised else 1))
    firing = _firing([raised - 1], is_firing=True)
    quiet = _firing(HOURS[raised + DAY + 1 :], is_firing=False)
    _check(tmp_path, series, promql_expr_test=firing + quiet)


def test_the_warning_names_the_role_and_the_days_left(tmp_path: Path) -> None:
    labels = {"job": "ewallet", "severity": "warning", "role": "backup-service"}
    summary = "A backup-service will use 90 % of its memory in about 10 days."
    annotations = ALERTS[NAME]["annotations"] | {"summary": summary}
    expected = [{"exp_labels": labels, "exp_annotations": annotations}]
    check = {"eval_time": "30d", "alertname": NAME, "exp_alerts": expected}
    _check(
        tmp_path, memory(lambda hour: 50 + hour / DAY, "backup-service"), alert_rule_test=[check]
    )
