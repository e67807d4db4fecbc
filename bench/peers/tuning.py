"""Finds the tuning with which the PostgreSQL peer serves most of the mix on this machine."""

import random
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import mean
from typing import Final

from bench.loads.accounts import write_accounts
from bench.loads.workloads import WORKLOADS
from bench.loads.wrk import run_wrk
from bench.peers.postgresql import postgresql
from bench.settings import Tuning

CANDIDATES: Final = tuple(
    Tuning(web_processes, connections, policy)
    for web_processes, connections in ((1, 16), (2, 4), (2, 8), (2, 16), (3, 6))
    for policy in ("other", "batch")
)
"""For two cores. On a larger machine, set BENCH_PEER_TUNING."""
FINALISTS: Final = 3


def best_tuning(folder: Path, binaries: Path, ids: list[str], seconds: int) -> Tuning:
    """Try each candidate on the cluster in `folder`, and the fastest ones twice more."""
    speeds: dict[Tuning, list[float]] = {tuning: [] for tuning in CANDIDATES}
    ranking: Sequence[Tuning] = CANDIDATES
    mix = WORKLOADS["mix"]
    with tempfile.NamedTemporaryFile(suffix=".txt") as file:
        accounts = Path(file.name)
        write_accounts(accounts, [ids])
        for count in (len(CANDIDATES), FINALISTS, FINALISTS):
            for tuning in random.sample(ranking[:count], count):
                with postgresql(folder, binaries, tuning) as running:
                    result = run_wrk(
                        running.base_url,
                        accounts,
                        mix.requests,
                        connections=mix.connections,
                        seconds=seconds,
                    )
                result.require_success(f"the peer with {tuning}")
                print(f"  BENCH_PEER_TUNING={tuning}: {result.per_second:,.0f}/s", flush=True)
                speeds[tuning].append(result.per_second)
            ranking = sorted(ranking[:count], key=lambda each: -mean(speeds[each]))
    return ranking[0]
