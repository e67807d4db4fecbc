"""A process that quarantines one partition keeps serving the others."""

import asyncio
from collections import Counter
from collections.abc import Callable

import pytest

from infra.recovery.quarantine import Quarantine
from infra.runtime.process import FatalError

pytestmark = pytest.mark.virtual_time


async def reject_to(why: str) -> None:
    raise FatalError(why)


async def test_the_process_runs_until_all_needed_partitions_are_quarantined(
    new_faults: Callable[[], Counter[str]],
) -> None:
    quarantine, rejected = Quarantine([0, 1]), list[int]()
    first = asyncio.create_task(quarantine.contain(0, reject_to("cut"), lambda: rejected.append(0)))
    await asyncio.wait({first}, timeout=60)
    assert not first.done()
    assert (rejected, quarantine.reasons) == ([0], {0: "cut"})
    assert new_faults() == {"quarantine": 1}
    with pytest.raises(FatalError, match="flipped"):
        await quarantine.contain(1, reject_to("flipped"), lambda: rejected.append(1))
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first


async def test_a_bug_inside_an_exception_group_is_named(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def work() -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())

    async def fail() -> None:
        raise AssertionError("money was made")

    quarantine = Quarantine([0, 1])
    task = asyncio.create_task(quarantine.contain(1, work(), lambda: None))
    await asyncio.wait({task}, timeout=1)
    assert "AssertionError('money was made')" in quarantine.reasons[1]
    assert "Partition 1 is quarantined" in caplog.text
    task.cancel()
