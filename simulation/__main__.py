"""Run a range of seeds: `python -m simulation SEEDS SEED_START`. Failed seeds print a trace.

Exits with 0 if every seed passes and, in a long series, every hard case was reached.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from simulation.report import never_reached, report
from simulation.run import Outcome, run_seed

_TRACES_MAX = 3
_PROGRESS_EVERY_SEEDS = 10


def main() -> int:
    """Run the seeds of the command line and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m simulation", description=__doc__)
    parser.add_argument("seeds", type=int, help="how many seeds to run")
    parser.add_argument("seed_start", type=int, help="the first seed")
    parser.add_argument("--processes", type=int, default=os.cpu_count() or 1)
    arguments = parser.parse_args()
    first, count = arguments.seed_start, arguments.seeds
    print(f"seeds {first} to {first + count - 1}", flush=True)
    outcomes = run_seeds(range(first, first + count), arguments.processes)
    print("\n".join(report(outcomes)))
    failed = [outcome for outcome in outcomes if outcome.failure is not None]
    for outcome in failed[:_TRACES_MAX]:
        _print_failure(outcome)
    return 1 if failed or never_reached(outcomes) else 0


def run_seeds(seeds: Sequence[int], processes: int) -> list[Outcome]:
    """Run seeds in a process pool, print the progress, and return their outcomes in seed order."""
    outcomes = []
    context = get_context("spawn")
    # Low priority: other programs may be sensitive to real time, but the simulation is not. A
    # priority that is low already stays, or a busy machine would starve it.
    increment = max(0, 10 - os.nice(0))
    with ProcessPoolExecutor(processes, context, os.nice, (increment,)) as pool:
        for outcome in pool.map(run_seed, seeds):
            outcomes.append(outcome)
            if outcome.failure is not None:
                print(f"seed {outcome.seed}: {outcome.failure.splitlines()[-1]}", flush=True)
            if len(outcomes) % _PROGRESS_EVERY_SEEDS == 0 or len(outcomes) == len(seeds):
                _print_progress(outcomes, len(seeds))
    return outcomes


def _print_progress(outcomes: Sequence[Outcome], total: int) -> None:
    failures = sum(outcome.failure is not None for outcome in outcomes)
    print(f"{len(outcomes)} of {total} seeds done, {failures} failed", flush=True)


def _print_failure(outcome: Outcome) -> None:
    print(f"\nseed {outcome.seed}: {outcome.failure}")
    print("\n".join(outcome.trace))
    print(f"To reproduce: make sim SEEDS=1 SEED_START={outcome.seed}")


if __name__ == "__main__":
    sys.exit(main())
