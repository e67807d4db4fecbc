"""The order of the stages: later ones are fed with what earlier ones have produced."""

import gc
from itertools import chain
from pathlib import Path

from bench.group import followers
from bench.group.load import Load
from bench.group.proxy import measure_proxy
from bench.group.route import measure_route
from bench.group.writer import measure_writer, time_appends
from bench.reports.group import Plan, Round, Stage, stage_rows


def prepare_load(plan: Plan, scheduled_count: int, full_speed_count: int = 0) -> Load:
    """Encode a load's messages, and exempt them from garbage collection."""
    load = Load(plan, scheduled_count, full_speed_count)
    print(f"Prepared {len(load.shares)} requests of {plan.rows:,}", flush=True)
    gc.freeze()  # a collection would stall the played peers
    return load


async def measure_round(load: Load, folder: Path | None, *, is_writer_only: bool = False) -> Round:
    """Measure each stage once."""
    plan = load.plan
    measured = Round(plan)

    def add(stages: list[Stage]) -> None:
        by_name = {stage.name: stage for stage in stages}
        measured.stages |= by_name
        for title, limit, _, backlog, worst, _ in stage_rows([Round(plan, by_name)]):
            lag = f", backlog {backlog}, at most {worst}" if backlog else ""
            print(f"  {title}: limit {limit or '-'}{lag}", flush=True)

    append_time = await time_appends(load, folder)
    measured.append_s = append_time.of(load.shares[0].batch_frame)
    stages, journal = await measure_writer(load, folder, append_time)
    add(stages)
    if is_writer_only:
        return measured
    scheduled = list(chain.from_iterable(journal.by_request[: load.scheduled_count]))
    schedule_s = load.scheduled_count * plan.rows / plan.rate
    measured.frames = len(scheduled) / schedule_s
    measured.journal_bytes = sum(map(len, scheduled)) / schedule_s
    measured.http_bytes = len(load.arrow_body(0)) * plan.rate / plan.rows / plan.groups

    add(await followers.measure_replicas(load, folder, journal))
    add(await followers.measure_standby(load, folder, journal))
    stages, results_per_batch = await followers.measure_reader(load, folder, journal)
    add(stages)
    stages, measured.backup_bytes = await followers.measure_backup(load, folder, journal)
    add(stages)
    add(await measure_proxy(load, folder, results_per_batch))
    add(await measure_route(load, folder, measured.route_traffic()))
    return measured
