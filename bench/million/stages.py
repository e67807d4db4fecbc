"""The order of the stages: later ones are fed with what earlier ones have produced."""

from pathlib import Path

from bench.million import followers
from bench.million.load import Load
from bench.million.proxy import measure_proxy
from bench.million.route import measure_route
from bench.million.writer import measure_writer, time_appends
from bench.reports.million import Round, Stage


async def measure_round(load: Load, folder: Path | None, *, is_writer_only: bool = False) -> Round:
    """Measure each stage once."""
    measured = Round(load.plan, {})

    def add(stages: list[Stage]) -> None:
        for stage in stages:
            measured.stages[stage.name] = stage
            print(f"  {stage}", flush=True)

    append_time = await time_appends(load, folder)
    print(f"  a batch's append takes {append_time.of(load.shares[0].batch_frame) * 1_000:.1f} ms")
    stages, journal = await measure_writer(load, folder, append_time)
    add(stages)
    if is_writer_only:
        return measured
    add(await followers.measure_replicas(load, folder, journal))
    add(await followers.measure_standby(load, folder, journal))
    add(await followers.measure_reader(load, folder, journal))
    add(await followers.measure_backup(load, folder, journal))
    add(await measure_proxy(load, folder, measured.stages["reader"].usage["results per batch"]))
    add(await measure_route(load.plan, folder, load.request_count, measured.route_traffic()))
    return measured
