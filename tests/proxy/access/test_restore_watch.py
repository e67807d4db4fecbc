"""A proxy knows at once whether a restore is finished."""

import asyncio
import time

import pytest

from infra.broker.restore_record import RestoreRecord, store_restore_record
from proxy.access.restore import RestoreWatch
from simulation.broker.broker import MemoryServer

pytestmark = pytest.mark.virtual_time


async def test_lookups_in_an_unfinished_restore_wait_for_no_timer_and_see_the_finish():
    broker = MemoryServer(time.time_ns).connect()
    await broker.ensure_streams(1)
    await store_restore_record(broker, RestoreRecord())
    watch = RestoreWatch(broker)
    await watch.load()
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(watch.run())
        await asyncio.sleep(0)
        virtual_clock = asyncio.get_running_loop().time
        began_s = virtual_clock()
        states = [await watch.current() for _ in range(10)]
        await store_restore_record(broker, RestoreRecord(is_finished=True))
        states.append(await watch.current())
        waited_s = virtual_clock() - began_s
        running.cancel()
    assert states == ["unfinished"] * 10 + ["finished"]
    assert waited_s == 0
