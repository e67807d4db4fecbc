"""Seeds inject errors into the server, and catch a server that mishandles one."""

import asyncio
import weakref
from contextlib import suppress
from functools import wraps
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from contracts.slot_map import NEVER_SPLIT
from infra import fail_stop
from infra.broker.high_water_mark import HighWaterMarkFile
from infra.storage.partition_store import PartitionStore
from infra.storage.snapshotter import loaded
from reader.core.context import Results
from reader.core.projection import Projection
from simulation.broker.broker import MemoryBroker
from simulation.errors.files import SystemCalls
from simulation.errors.statements import probing, probing_statements
from simulation.loop import PausingLoop
from simulation.processes import Process
from simulation.run import run_seed
from simulation.world import World

SEEDS: Final = range(1, 51)


def first_failure() -> str:
    for seed in SEEDS:
        if failure := run_seed(seed).failure:
            return f"seed {seed}: {failure}"
    return "every seed is clean"


def test_nothing_that_an_aborted_process_does_reaches_its_files(tmp_path: Path) -> None:
    kept, mark = tmp_path / "kept", tmp_path / "mark"
    kept.write_bytes(b"old")

    class Aborting(Process):
        role = "reader"

        async def serve(self, connection: MemoryBroker) -> None:  # noqa: ARG002
            HighWaterMarkFile(mark)  # takes a lock, which only the exit releases
            fail_stop.abort(MemoryError())
            with suppress(OSError):
                kept.write_bytes(b"new")
            kept.unlink()

    async def play() -> None:
        server = World(1, tmp_path, loop, NEVER_SPLIT).server
        process = Aborting("r0", server, tmp_path, Random(1), partition_count=1, archive=None)
        process.start()
        await process.gone.wait()
        HighWaterMarkFile(mark).close()

    loop = PausingLoop(time_max_s=1.0)
    calls = SystemCalls(tmp_path, probe=lambda _operation: None)
    with calls.intercepted(), asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(play())
    assert kept.read_bytes() == b"old"


@pytest.mark.slow
@pytest.mark.nightly
def test_any_function_of_the_server_can_take_a_probe_and_loses_it_afterwards(
    tmp_path: Path,
) -> None:
    sites: list[str] = []
    with probing_statements("all", 1.0, sites.append):
        loaded(PartitionStore(tmp_path), list)
    assert any(site.startswith("infra.storage.") for site in sites)

    sites.clear()
    loaded(PartitionStore(tmp_path), list)
    assert not sites


def test_a_probe_is_not_kept_in_memory_after_its_run() -> None:
    def probe(_site: str) -> None:
        pass

    reference = weakref.ref(probe)
    with probing(loaded, Random(0), probe):
        del probe
        assert reference() is not None
    assert reference() is None


@pytest.mark.simulation
@pytest.mark.slow
def test_an_exception_that_the_seed_did_not_inject_fails_it_although_a_restart_cures_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    apply = Projection.apply
    errors = [MemoryError("not injected")]

    def fail_once(*arguments: Any) -> Results:
        if errors:
            raise errors.pop()
        return apply(*arguments)

    monkeypatch.setattr(Projection, "apply", fail_once)
    assert "stopped with a bug: MemoryError('not injected')" in str(run_seed(1).failure)


@pytest.mark.simulation
@pytest.mark.slow
@pytest.mark.nightly
class TestMutants:
    def test_a_server_that_only_logs_a_failed_callback_is_caught(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        abort = fail_stop.abort

        def abort_only_tasks(error: Exception) -> None:
            if asyncio.current_task() is not None:
                abort(error)

        monkeypatch.setattr(fail_stop, "abort", abort_only_tasks)
        assert " survived " in first_failure()

    def test_a_reader_that_goes_on_after_half_a_frame_is_caught(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        apply = Projection.apply

        @wraps(apply)
        def go_on(*arguments: Any) -> Results:
            with suppress(Exception):
                return apply(*arguments)
            return Results()

        monkeypatch.setattr(Projection, "apply", go_on)
        assert first_failure() != "every seed is clean"

    def test_a_reader_that_never_exits_on_sigterm_is_caught(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        async def hang(_writes: object) -> None:
            await asyncio.Event().wait()

        monkeypatch.setattr("reader.service.server.write_last_snapshots", hang)
        assert "has not exited on SIGTERM" in first_failure()
