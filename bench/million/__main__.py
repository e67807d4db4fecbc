"""`python -m bench.million`: measure each stage of one group under its share of a million.

One partition's processes are real, and so is NATS. The benchmark plays the other groups and the
proxies: their batches, credits, acknowledgements, reads of funds, lease renewals and status polls.
A whole group needs more than two cores, so the stages take turns. Each gets its share on a schedule
for 30 s, which shows its backlog, and then as much again as fast as it can, which shows its limit.

Exits with 0 if every transfer completed and every balance was right, whatever the limits.
`bench.million.check` compares the played peers with real ones. `bench.million.whole` runs a whole
wallet, on a machine that has the cores.
"""

import gc
import sys
import tempfile
from math import ceil
from pathlib import Path

import msgspec

from bench.million.load import Load
from bench.million.options import parser, plan_of, run
from bench.million.stages import measure_round
from bench.reports.comparison import table
from bench.reports.million import STAGES_HEAD, Plan, stage_rows, totals, verdict
from bench.reports.results import write_document
from bench.rig import machine
from bench.settings import Settings


def main() -> int:
    options = parser(__doc__)
    options.add_argument("--writer", action="store_true", help="measure only the writer")
    given = options.parse_args()
    plan, settings = plan_of(given)
    return run(_measure(plan, settings, is_writer_only=given.writer))


async def _measure(plan: Plan, settings: Settings, *, is_writer_only: bool) -> None:
    description = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    load = Load(plan, 2 * ceil(settings.seconds * plan.rate / plan.rows))
    print(f"Prepared {len(load.shares)} requests for {plan.groups} groups", flush=True)
    gc.freeze()  # a collection would stall the played peers
    rounds = []
    for number in range(1, settings.rounds + 1):
        print(f"round {number}", flush=True)
        rounds.append(await measure_round(load, settings.folder, is_writer_only=is_writer_only))
    print(f"\n{table(STAGES_HEAD, stage_rows(rounds))}")
    if not is_writer_only:
        print(f"\n{verdict(rounds)}\n\n{totals(rounds)}")
        summaries = msgspec.to_builtins(rounds)
        path = write_document(
            "million", "bench.million", settings, description, summaries=summaries
        )
        print(f"\nWritten to {path}")


if __name__ == "__main__":
    sys.exit(main())
