"""Benchmarks several systems in interleaved rounds, prints tables and writes JSON.

Each round starts each system in a fresh folder, so rounds are independent. Only one system runs at
a time, in a random order, so that a drift in the machine's speed favours none.
"""

import random
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path

from bench.loads.wrk import require_wrk
from bench.reports.comparison import (
    DISTURBANCE_MAX,
    cpu_cells,
    disturbance,
    speed_table,
    summarise,
    table,
)
from bench.reports.results import write_document
from bench.rig import machine
from bench.rig.measurement import Measurement, Subject, measure
from bench.rig.signals import exit_on_signals
from bench.settings import BenchError, Settings, read_settings


def compare(
    kind: str,
    list_subjects: Callable[[Settings], Sequence[Subject]],
    *,
    base: str,
    default: Settings,
    is_complete: bool = True,
) -> int:
    """Run a whole benchmark and return the exit status.

    `kind` names the result files. `base` is the subject with which the others are compared. Only
    a run that `is_complete` writes a result file, so that no other one gets published.
    """
    exit_on_signals()
    try:
        settings = read_settings(default=default)
        require_wrk()
        _run(kind if is_complete else None, settings, list_subjects(settings), base)
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _run(kind: str | None, settings: Settings, subjects: Sequence[Subject], base: str) -> None:
    """Measure every subject in every round, print the tables and write a file of `kind`."""
    description = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    if description["filesystem"] == "tmpfs":
        print("The data is on tmpfs, where fsync is free: set BENCH_FOLDER to a disk.")
    versions: dict[str, str] = {}
    measurements: list[Measurement] = []
    for round_number in range(1, settings.rounds + 1):
        for subject in random.sample(subjects, len(subjects)):
            print(f"round {round_number} of {settings.rounds}: {subject.name}", flush=True)
            measurements += measure(subject, settings, round_number, versions)
    names = [subject.name for subject in subjects]
    measurements.sort(key=lambda each: names.index(each.subject))
    summaries = summarise(measurements, base)
    cpu_table = table(*cpu_cells(summaries))
    print(f"\n{speed_table(summaries)}\n\nCPU microseconds each\n{cpu_table}\n")
    if kind is not None:
        path = write_document(
            kind,
            "bench" if kind == "comparison" else f"bench.{kind}",
            settings,
            description | {"versions": versions},
            summaries=[asdict(summary) for summary in summaries],
            measurements=[asdict(measurement) for measurement in measurements],
        )
        print(f"Written to {path}")
    share = disturbance(summaries)
    if share > DISTURBANCE_MAX:
        print(f"Other programs took up to {share:.0%} of the CPU time. Repeat on a quiet machine.")
