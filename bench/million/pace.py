"""Sends a stage its share on a schedule, and then as much again, as fast as it takes it."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from math import inf
from statistics import fmean
from time import monotonic
from typing import Final, NamedTuple

from bench.million.group import Group
from bench.reports.million import Backlog, Stage
from bench.settings import BenchError

_POLL_S: Final = 0.01
_SAMPLE_S: Final = 0.05
_STALL_S_MAX: Final = 120


class Feed(NamedTuple):
    """A stage's input, in items that are numbered from 0."""

    send: Callable[[int], Awaitable[None]]
    """Sends an item. It may wait while the stage has too many in progress."""
    item_count: int
    """The first half follows the schedule."""
    requests_per_item: int = 1
    """A proxy's item is a whole request, so it stands for one request to every proxy."""


class Gauge(NamedTuple):
    """Shows how far a stage has come."""

    finished: Callable[[], int]
    """Returns how many items it has finished."""
    is_done: Callable[[], bool] | None = None
    """For a stage that may rightly leave the last items unfinished: whether it has no work left."""


class Sample(NamedTuple):
    at_s: float
    """Since the first item was due."""
    finished: int


async def until(group: Group, is_reached: Callable[[], bool], what: str) -> None:
    """Wait for a condition. Raise BenchError if that takes minutes, or the error that caused it."""
    deadline_s = monotonic() + _STALL_S_MAX
    while not is_reached():
        group.check()
        if monotonic() > deadline_s:
            raise BenchError(f"waited {_STALL_S_MAX} s for {what}\n{group.log_tails()}")
        await asyncio.sleep(_POLL_S)


async def measure(group: Group, feed: Feed, gauges: Mapping[str, Gauge]) -> list[Stage]:
    """Run both phases, and return the result of each named stage that the feed drives."""
    item_transfers = group.plan.rows * feed.requests_per_item
    gap_s = item_transfers / group.plan.rate
    scheduled_count = feed.item_count // 2
    samples: dict[str, list[Sample]] = {name: [] for name in gauges}
    before = await asyncio.to_thread(group.usage)
    began_s = monotonic()

    def sample() -> None:
        for name, gauge in gauges.items():
            samples[name].append(Sample(monotonic() - began_s, gauge.finished()))

    async def keep_sampling() -> None:
        while True:
            sample()
            await asyncio.sleep(_SAMPLE_S)

    group.spawn(keep_sampling())
    for number in range(scheduled_count):
        await feed.send(number)
        await asyncio.sleep(began_s + (number + 1) * gap_s - monotonic())
    used = group.usage() - before
    schedule_s = monotonic() - began_s

    for number in range(scheduled_count, feed.item_count):
        await feed.send(number)
    for name, gauge in gauges.items():
        await until(group, gauge.is_done or _has_finished(gauge, feed.item_count), f"the {name}")
    sample()

    return [
        Stage(
            name=name,
            limit=item_transfers * top_rate(its_samples, schedule_s, scheduled_count),
            backlog=backlog_of(its_samples, gap_s, scheduled_count),
            usage={key: total / (scheduled_count * gap_s) for key, total in used.items()},
        )
        for name, its_samples in samples.items()
    ]


def _has_finished(gauge: Gauge, count: int) -> Callable[[], bool]:
    return lambda: gauge.finished() == count


def top_rate(samples: list[Sample], schedule_s: float, scheduled_count: int) -> float:
    """Return the items per second after the schedule. Clearing its backlog earns no credit."""
    _, last_count = samples[-1]
    if last_count <= scheduled_count:
        return 0
    ended_s = min(at_s for at_s, count in samples if count == last_count)
    return (last_count - scheduled_count) / (ended_s - schedule_s)


def backlog_of(samples: list[Sample], gap_s: float, scheduled_count: int) -> Backlog:
    """Return for how long the oldest unfinished item had been due, during the schedule."""
    third_s = gap_s * scheduled_count / 3
    ages_s = {at_s: max(at_s - count * gap_s, 0) for at_s, count in samples}

    def during(third: int) -> list[float]:
        found = [age_s for at_s, age_s in ages_s.items() if at_s // third_s == third]
        return found or [inf]  # the machine stalled, so the stage can't pass

    return Backlog(fmean(during(1)), fmean(during(2)), max(during(0) + during(1) + during(2)))
