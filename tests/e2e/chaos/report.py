"""What a run has seen, and its tables. Times are seconds since the mix began."""

from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from statistics import fmean, median
from typing import NamedTuple

from tests.e2e import bounds
from tests.e2e.chaos.backed_up import Process
from tests.e2e.chaos.machine import MachineState


class Sample(NamedTuple):
    at_s: float
    processes: list[Process]
    lag_s: float | None
    """The backup's lag, or None if the backup service did not respond."""


@dataclass
class Episode:
    """A fault, from its injection until the cluster has settled."""

    fault: str
    began_s: float
    ended_s: float = float("inf")
    may_stop_wallet: bool = False
    """Whether every second may be bad for as long as the fault lasts."""

    def covers(self, at_s: float) -> bool:
        """A request that was due in the second before may still have been in flight."""
        return int(self.began_s) - 1 <= at_s <= self.ended_s


def _episode_at(episodes: list[Episode], at_s: float) -> Episode | None:
    return next((each for each in reversed(episodes) if each.covers(at_s)), None)


def exceeded_bounds(episodes: list[Episode], bad_seconds: Collection[int]) -> Iterator[str]:
    """Describe each fault with too many bad seconds, and likewise the time between the faults."""
    for episode in [*episodes, None]:
        if episode is None:
            name, allowed = "outside faults", bounds.SOAK_BETWEEN_FAULTS
        elif episode.may_stop_wallet:
            name, allowed = episode.fault, bounds.SOAK_OUTAGE
        else:
            name, allowed = episode.fault, bounds.SOAK_FAULT
        count = sum(_episode_at(episodes, second) is episode for second in bad_seconds)
        if count > allowed:
            yield f"{name}: {count} bad seconds, but at most {allowed} are allowed"


def fault_table(
    episodes: list[Episode],
    bad_seconds: dict[int, float],
    samples: list[Sample],
    machine: dict[int, MachineState],
) -> Iterator[str]:
    """Yield the lines of a Markdown table of the faults, and of the time outside them."""

    def owner(at_s: float) -> Episode | None:
        return _episode_at(episodes, at_s)

    yield "| fault | at | bad seconds | longest bad wait | backup lag, median | peak | idle CPU |"
    yield "|---|---:|---:|---:|---:|---:|---:|"
    for episode in [*episodes, None]:
        waits_s = [wait_s for second, wait_s in bad_seconds.items() if owner(second) is episode]
        lags_s = [
            each.lag_s for each in samples if each.lag_s is not None and owner(each.at_s) is episode
        ]
        title = f"{episode.fault} | {episode.began_s:.0f} s" if episode else "outside faults |"
        longest = f"{max(waits_s):.1f} s" if waits_s else ""
        lag = f"{median(lags_s):.1f} s | {max(lags_s):.1f} s" if lags_s else "|"
        states = [state for second, state in machine.items() if owner(second) is episode]
        idle = f"{fmean(each.idle_percent for each in states):.0f} %" if states else ""
        yield f"| {title} | {len(waits_s)} | {longest} | {lag} | {idle} |"


def memory_table(samples: list[Sample]) -> Iterator[str]:
    """Yield the lines of a Markdown table. A restart resets memory, so it counts those too."""
    series = defaultdict[str, list[tuple[float, Process]]](list)
    for sample in samples:
        for process in sample.processes:
            series[process.name].append((sample.at_s, process))
    yield "| RSS in MiB | start | 1/4 | 1/2 | 3/4 | end | peak | restarts |"
    yield "|---|---:|---:|---:|---:|---:|---:|---:|"
    for name, points in sorted(series.items()):
        shown = [_nearest(points, samples[-1].at_s * quarter / 4) for quarter in range(5)]
        shown.append(max(process.rss_mib for _, process in points))
        restarts = len({process.pid for _, process in points}) - 1
        yield f"| {name} | {' | '.join(f'{mib:.0f}' for mib in shown)} | {restarts} |"


def _nearest(points: list[tuple[float, Process]], at_s: float) -> float:
    _, process = min(points, key=lambda point: abs(point[0] - at_s))
    return process.rss_mib
