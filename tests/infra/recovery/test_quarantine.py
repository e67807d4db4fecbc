"""A partition is quarantined only if a restart would not help, and the others keep running."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

import pytest

from infra.broker.port import BrokerError
from infra.fail_stop import causes, spawn
from infra.recovery.quarantine import CRASHES_MAX, STABLE_S, CrashLog, Quarantine
from infra.runtime.process import FatalError, TransientError, run_until
from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from simulation.broker.broker import MemoryServer
from tests.support.aborts import InProcessService
from tests.support.failing_calls import ALWAYS, failing

pytestmark = pytest.mark.virtual_time

BUG = KeyError("nobody")


class Run(NamedTuple):
    """How one start of a process has ended."""

    quarantined: dict[int, str]
    abort_error: Exception | None
    exit_errors: list[Exception]


async def run(
    folder: Path,
    errors: Mapping[int, Exception | None],
    *,
    fail_after_s: float = 1,
    stops_in_order: bool = False,
) -> Run:
    """Start a process whose partitions fail with these errors. Kill it if it survives them."""

    async def fail(error: Exception | None) -> None:
        await asyncio.sleep(fail_after_s)
        if error is not None:
            raise error

    async def work(partition: int) -> None:
        await spawn(fail(errors[partition]), expected=(FatalError, BrokerError))
        await asyncio.Event().wait()

    quarantine = Quarantine(errors, {n: CrashLog(folder / f"{n}.mark") for n in errors})
    rejected: list[int] = []

    async def serve(partition: int) -> None:
        await quarantine.contain(
            partition, lambda: work(partition), lambda: rejected.append(partition)
        )

    service = InProcessService(MemoryServer(lambda: 0).connect(), folder)
    task = service.start(run_until(asyncio.Event(), *map(serve, errors)))
    await asyncio.wait([task], timeout=fail_after_s + 1)
    if stops_in_order:
        quarantine.forget_crashes()
    task.cancel()
    (outcome,) = await asyncio.gather(task, return_exceptions=True)
    service.reset_files()
    exit_errors = causes(outcome) if isinstance(outcome, Exception) else []
    return Run({n: quarantine.reasons[n] for n in rejected}, service.abort_error, exit_errors)


async def test_known_damage_stops_only_its_partition(
    tmp_path: Path, new_faults: Callable[[], Counter[str]], caplog: pytest.LogCaptureFixture
) -> None:
    assert await run(tmp_path, {0: None, 1: FatalError("cut")}) == Run({1: "cut"}, None, [])
    assert new_faults() == {"quarantine": 1}
    assert "Partition 1 is quarantined" in caplog.text


async def test_the_process_exits_once_all_needed_partitions_are_quarantined(tmp_path: Path) -> None:
    last = FatalError("flipped")
    assert await run(tmp_path, {0: FatalError("cut"), 1: last}) == Run({0: "cut"}, None, [last])


async def test_a_lost_connection_ends_the_process_in_order(tmp_path: Path) -> None:
    lost = BrokerError("closed")
    assert await run(tmp_path, {0: None, 1: lost}) == Run({}, None, [lost])


async def crash_repeatedly(folder: Path, errors: Mapping[int, Exception | None]) -> None:
    for _ in range(CRASHES_MAX):
        ended = await run(folder, errors)
        assert ended.abort_error is not None
        assert ended.quarantined == {}


async def test_a_partition_that_keeps_crashing_its_process_is_quarantined(tmp_path: Path) -> None:
    await crash_repeatedly(tmp_path, {0: None, 1: BUG})
    ended = await run(tmp_path, {0: None, 1: BUG})
    assert ended.abort_error is None
    assert "3 times in a row, lately with KeyError" in ended.quarantined[1]


async def test_two_partitions_that_keep_crashing_leave_the_third_running(tmp_path: Path) -> None:
    for _ in range(2 * CRASHES_MAX):
        await run(tmp_path, {0: None, 1: BUG, 2: BUG})
    ended = await run(tmp_path, {0: None, 1: BUG, 2: BUG})
    assert ended.abort_error is None
    assert ended.quarantined.keys() == {1, 2}


@pytest.mark.parametrize("error", [OSError("no space left"), MemoryError()])
async def test_errors_of_the_machine_never_lead_to_a_quarantine(
    tmp_path: Path, error: Exception
) -> None:
    await crash_repeatedly(tmp_path, {0: None, 1: error})
    assert await run(tmp_path, {0: None, 1: None}) == Run({}, None, [])


async def test_an_only_partition_keeps_being_restarted(tmp_path: Path) -> None:
    await crash_repeatedly(tmp_path, {0: BUG})
    assert await run(tmp_path, {0: None}) == Run({}, None, [])


async def test_crashes_that_are_far_apart_are_not_in_a_row(tmp_path: Path) -> None:
    for _ in range(CRASHES_MAX):
        await run(tmp_path, {0: None, 1: BUG}, fail_after_s=STABLE_S + 1)
    assert await run(tmp_path, {0: None, 1: None}) == Run({}, None, [])


async def test_an_orderly_restart_ends_a_quarantine_for_crashes(tmp_path: Path) -> None:
    await crash_repeatedly(tmp_path, {0: None, 1: BUG})
    ended = await run(tmp_path, {0: None, 1: None}, stops_in_order=True)
    assert ended.quarantined.keys() == {1}
    assert await run(tmp_path, {0: None, 1: None}) == Run({}, None, [])


async def test_a_crash_that_cannot_be_recorded_still_ends_the_process(tmp_path: Path) -> None:
    exits: list[Exception] = []
    with pytest.raises(FileNotFoundError):
        CrashLog(tmp_path / "gone" / "0.mark").record_and_exit(exits.append, BUG)
    assert exits == [BUG]


async def test_a_quarantine_for_an_unreadable_file_ends_in_a_restart_once_the_disk_is_back(
    tmp_path: Path,
) -> None:
    path = tmp_path / "snapshot"
    write_file(path, [b"balances"])

    async def load() -> None:
        try:
            CheckedFile(path)
        except CorruptFileError as error:
            raise FatalError("the last copy can't be used") from error

    quarantine = Quarantine([0, 1], {1: CrashLog(tmp_path / "1.mark")})
    with failing("pread", path, times=ALWAYS):
        serving = asyncio.create_task(quarantine.contain(1, load, lambda: None))
        await asyncio.wait([serving], timeout=15)
        assert quarantine.reasons.keys() == {1}
        assert not serving.done(), "partition 0 is served meanwhile"
    with pytest.raises(ExceptionGroup) as failure:
        await asyncio.wait_for(serving, 60)
    assert failure.group_contains(TransientError)
