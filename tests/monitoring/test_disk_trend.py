"""EwalletDiskFilling warns two weeks before a disk is full, and only then.

A case gives the bytes that a disk has in use as a function of the hour, and `promtool test rules`
checks the alert at every hour.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import pytest

from tests.monitoring.files import ALERTS
from tests.monitoring.trends import Series, check_trend, firing_at

pytestmark = pytest.mark.external

NAME: Final = "EwalletDiskFilling"
DAY: Final = 24
GIB: Final = 2**30
SIZE: Final = 20 * GIB
"""The volume of the chart's readers."""
HOURLY: Final = 640e6 / DAY
"""What a million payments a day add to a reader's disk."""
HOURS: Final = range(40 * DAY)

Usage = Callable[[int], float]


def steady(hour: int) -> float:
    return HOURLY * hour


def in_office_hours(hour: int) -> float:
    """The same payments per week, on five days of eight hours."""
    worked = sum(each // DAY % 7 < 5 and 9 <= each % DAY < 17 for each in range(hour))
    return HOURLY * worked * 7 * DAY / 40


def compaction(hour: int) -> float:
    """The output of a compaction, which exists beside its input at one sample in four."""
    random = Random(hour)
    return random.uniform(0, 3 * GIB) if random.random() < 0.25 else 0


def disk(usage: Usage, process: str = "reader-a-1", name: str = "data") -> Series:
    labels = f'job="ewallet",process="{process}",disk="{name}"'
    return {labels: [max(int(SIZE - usage(hour)), 0) for hour in HOURS]}


def restarted_daily(usage: Usage) -> Series:
    """Return the series of a writer that has a new id each day, and is down for an hour before."""
    series: Series = {}
    for day in range(len(HOURS) // DAY):
        ((labels, free),) = disk(usage, f"writer-{day}").items()
        running = range(day * DAY, (day + 1) * DAY - 1)
        series[labels] = [free[hour] if hour in running else None for hour in HOURS]
    return series


_firing = partial(firing_at, NAME)
_check = partial(check_trend, NAME, "ewallet_disk_free_bytes")


FILLING: Final[dict[str, tuple[Usage, Callable[[Usage], Series]]]] = {
    "a million payments a day": (steady, disk),
    "with compactions": (steady, lambda usage: disk(lambda hour: usage(hour) + compaction(hour))),
    "with daily restarts": (steady, restarted_daily),
    "beside an emptier disk": (steady, lambda usage: disk(usage) | disk(lambda _: 0, "reader-b-1")),
    "only in office hours": (in_office_hours, disk),
}

LASTING: Final[dict[str, Usage]] = {
    "an idle wallet": lambda _: 15 * GIB,
    "a wallet that has half a year left": lambda hour: steady(hour) / 7 + compaction(hour),
    "a new wallet imports its history in six hours": lambda hour: 2.5 * GIB * min(hour, 6),
    "an old wallet imports a file": lambda hour: 2.5 * GIB * min(max(hour - 10 * DAY, 0), 6),
    "compactions on a disk that is three quarters full": lambda hour: 15 * GIB + compaction(hour),
    **{
        f"a sawtooth of {period} hours": (
            lambda hour, period=period: 12 * GIB + 5 * GIB * (hour % period) / period  # type: ignore[misc]
        )
        for period in (5, 11, 24)
    },
}


@pytest.mark.parametrize("claim", FILLING)
def test_the_warning_begins_two_to_three_weeks_ahead_and_lasts(claim: str, tmp_path: Path) -> None:
    usage, series_of = FILLING[claim]
    full = next(hour for hour in HOURS if usage(hour) >= SIZE)
    quiet = _firing(range(full - 23 * DAY), is_firing=False)
    firing = _firing(range(full - 14 * DAY, full), is_firing=True)
    _check(tmp_path, series_of(usage), promql_expr_test=quiet + firing)


@pytest.mark.parametrize("claim", LASTING)
def test_a_disk_that_will_last_raises_no_warning(claim: str, tmp_path: Path) -> None:
    _check(tmp_path, disk(LASTING[claim]), promql_expr_test=_firing(HOURS, is_firing=False))


def test_the_warning_ends_when_the_disk_is_enlarged(tmp_path: Path) -> None:
    enlarged = 25 * DAY
    series = disk(lambda hour: steady(hour) - (SIZE if hour >= enlarged else 0))
    firing = _firing([enlarged - 1], is_firing=True)
    quiet = _firing(HOURS[enlarged:], is_firing=False)
    _check(tmp_path, series, promql_expr_test=firing + quiet)


@pytest.mark.parametrize(
    ("process", "name", "role"),
    [
        ("reader-shop-0-1", "data", "reader"),
        ("writer-0a1b2c", "backup", "writer"),
        ("backup-service", "data", "backup-service"),
        ("nats-1:8222", "jetstream", ""),
    ],
)
def test_the_warning_names_the_disk_and_the_days_left(
    process: str, name: str, role: str, tmp_path: Path
) -> None:
    labels = {"job": "ewallet", "severity": "warning", "disk": name}
    if role:
        labels["role"] = role
    summary = f"The {name} disk of a {role or 'NATS server'} will be full in about 10 days."
    annotations = ALERTS[NAME]["annotations"] | {"summary": summary}
    expected = [{"exp_labels": labels, "exp_annotations": annotations}]
    check = {"eval_time": "23d12h", "alertname": NAME, "exp_alerts": expected}
    _check(tmp_path, disk(steady, process, name), alert_rule_test=[check])
