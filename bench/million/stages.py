"""The order of the stages: later ones are fed with what earlier ones have produced."""

from itertools import chain
from pathlib import Path

from bench.million import followers
from bench.million.load import Load
from bench.million.proxy import measure_proxy
from bench.million.route import measure_route
from bench.million.writer import measure_writer, time_appends
from bench.reports.million import Round, Stage, stage_rows


async def measure_round(load: Load, folder: Path | None, *, is_writer_only: bool = False) -> Round:
    """Measure each stage once."""
    plan = load.plan
    measured = Round(plan)

    def add(stages: list[Stage]) -> None:
        by_name = {stage.name: stage for stage in stages}
        measured.stages |= by_name
        for title, limit, _, backlog, *_ in stage_rows([Round(plan, by_name)]):
            print(f"  {title}: limit {limit or '-'}, backlog {backlog or '-'}", flush=True)

    append_time = await time_appends(load, folder)
    measured.append_s = append_time.of(load.shares[0].batch_frame)
    stages, journal = await measure_writer(load, folder, append_time)
    add(stages)
    if is_writer_only:
        return measured
    scheduled = list(chain.from_iterable(journal.by_request[: load.request_count // 2]))
    measured.frames = len(scheduled) / (load.seconds / 2)
    measured.journal_bytes = sum(map(len, scheduled)) / (load.seconds / 2)
    measured.http_bytes = len(load.arrow_body(0)) * plan.rate / plan.rows / plan.groups

    add(await followers.measure_replicas(load, folder, journal))
    add(await followers.measure_standby(load, folder, journal))
    stages, results_per_batch = await followers.measure_reader(load, folder, journal)
    add(stages)
    stages, measured.backup_bytes = await followers.measure_backup(load, folder, journal)
    add(stages)
    add(await measure_proxy(load, folder, results_per_batch))
    add(await measure_route(plan, folder, load.request_count, measured.route_traffic()))
    return measured
