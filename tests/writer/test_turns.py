"""Partitions of one process append together. Futures stand for the frames in flight."""

import asyncio

from infra.broker.port import AppendTimeoutError
from writer.service.group_commit import GroupCommit

Frame = asyncio.Future[int]


async def test_frames_of_one_pass_of_the_event_loop_leave_together() -> None:
    turns, out = GroupCommit(), []

    async def append() -> None:
        await turns.join()
        out.append(_send(turns))

    appends = [asyncio.create_task(append()) for _ in range(3)]
    await _let_others_run()
    assert len(out) == 3
    await asyncio.gather(*appends)


async def test_later_frames_wait_until_all_others_are_acknowledged() -> None:
    turns = GroupCommit()
    first, second = _send(turns), _send(turns)
    await _let_others_run()
    late = asyncio.create_task(turns.join())
    first.set_result(1)
    await _let_others_run()
    assert not late.done()
    second.set_exception(AppendTimeoutError("no answer"))
    await _let_others_run()
    assert late.done()


async def test_a_frame_that_is_given_up_delays_no_other() -> None:
    turns = GroupCommit()
    _send(turns).cancel()
    await _let_others_run()
    await turns.join()


async def test_a_frame_that_stalls_delays_one_turn() -> None:
    turns = GroupCommit()
    stalled = _send(turns)
    await _let_others_run()
    async with asyncio.timeout(60):
        await turns.join()
    for _ in range(3):
        frame = _send(turns)
        await _let_others_run()
        joining = asyncio.create_task(turns.join())
        frame.set_result(1)
        await _let_others_run()
        assert joining.done(), "no other frame waits for the stalled one again"
    stalled.cancel()


def _send(turns: GroupCommit) -> Frame:
    frame: Frame = asyncio.get_running_loop().create_future()
    turns.sent(frame)
    return frame


async def _let_others_run() -> None:
    for _ in range(5):
        await asyncio.sleep(0)
