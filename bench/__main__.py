"""`python -m bench`: compare the wallet with PostgreSQL, print tables and write JSON.

docs/benchmarks.md describes the workloads, and bench/README.md the settings. Exits with 0 if every
request succeeded and the books were right. Only a run without arguments writes a result file.
"""

import argparse
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from bench.comparison import compare
from bench.loads.workloads import WORKLOADS
from bench.peers.postgresql import HOW_TO_INSTALL, find_binaries, postgresql
from bench.reports.comparison import PEER
from bench.rig.measurement import Subject
from bench.rig.wallet import wallet, wallet_name, wallet_with_a_key
from bench.settings import BenchError, Settings

DEFAULTS: Final = Settings(seconds=3, warmup_seconds=1, accounts=2_000, partitions=(1, 4))


def list_subjects(settings: Settings, names: Sequence[str], baseline: Path | None) -> list[Subject]:
    """Return the systems that a round measures, each with its share of the named workloads."""
    if unknown := set(names) - set(WORKLOADS):
        raise BenchError(f"{min(unknown)!r} is not a workload: name one of {', '.join(WORKLOADS)}")
    workloads = [each for each in WORKLOADS.values() if each.name in names]
    subjects = []
    if settings.peer and (binaries := find_binaries()):
        compared = {each.compared_with for each in workloads if not each.is_beside_arrow}
        its_workloads = [each for each in WORKLOADS.values() if each.name in compared]
        peer = partial(postgresql, binaries=binaries, tuning=settings.peer_tuning)
        subjects.append(Subject(PEER, peer, its_workloads))
    elif settings.peer:
        print(HOW_TO_INSTALL, flush=True)
    programs = {"": None} if baseline is None else {", baseline": baseline, "": None}
    for start, has_key in ((wallet, False), (wallet_with_a_key, True)):
        subjects += (
            Subject(
                wallet_name(partitions) + label,
                partial(start, partitions=partitions, program=program),
                [each for each in workloads if each.has_key == has_key],
            )
            for partitions in settings.partitions
            for label, program in programs.items()
        )
    return [subject for subject in subjects if subject.workloads]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("workloads", nargs="*", help=f"default: {' '.join(WORKLOADS)}")
    parser.add_argument(
        "--baseline", type=Path, help="another checkout's `ewallet` program, to measure as well"
    )
    given = parser.parse_args()
    return compare(
        "comparison",
        partial(list_subjects, names=given.workloads or list(WORKLOADS), baseline=given.baseline),
        base=PEER,
        default=DEFAULTS,
        is_complete=not given.workloads and given.baseline is None,
    )


if __name__ == "__main__":
    sys.exit(main())
