"""Group commit: a process's partitions append together. Futures stand in for in-flight frames."""

import asyncio

from infra.broker.port import AppendTimeoutError
from writer.service.group_commit import GroupCommit

Frame = asyncio.Future[int]


async def test_frames_of_one_event_loop_iteration_are_sent_together() -> None:
    group_commit, out = GroupCommit(), []

    async def append() -> None:
        await group_commit.join()
        out.append(_send(group_commit))

    appends = [asyncio.create_task(append()) for _ in range(3)]
    await _let_others_run()
    assert len(out) == 3
    await asyncio.gather(*appends)


async def test_later_frames_wait_until_all_others_are_acknowledged() -> None:
    group_commit = GroupCommit()
    first, second = _send(group_commit), _send(group_commit)
    await _let_others_run()
    late = asyncio.create_task(group_commit.join())
    first.set_result(1)
    await _let_others_run()
    assert not late.done()
    second.set_exception(AppendTimeoutError("no response"))
    await _let_others_run()
    assert late.done()


async def test_a_frame_that_is_abandoned_delays_no_other() -> None:
    group_commit = GroupCommit()
    _send(group_commit).cancel()
    await _let_others_run()
    await group_commit.join()


async def test_a_frame_that_stalls_delays_one_round() -> None:
    group_commit = GroupCommit()
    stalled = _send(group_commit)
    await _let_others_run()
    async with asyncio.timeout(60):
        await group_commit.join()
    for _ in range(3):
        frame = _send(group_commit)
        await _let_others_run()
        joining = asyncio.create_task(group_commit.join())
        frame.set_result(1)
        await _let_others_run()
        assert joining.done(), "no other frame waits for the stalled one again"
    stalled.cancel()


def _send(group_commit: GroupCommit) -> Frame:
    frame: Frame = asyncio.get_running_loop().create_future()
    group_commit.sent(frame)
    return frame


async def _let_others_run() -> None:
    for _ in range(5):
        await asyncio.sleep(0)
