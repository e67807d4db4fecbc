"""A writer whose clock is ahead of NATS's does not spread its time to the journals."""

import asyncio
from pathlib import Path

import pytest

from contracts.subjects import journal_stream
from tests.writer.running import ALL, WriterCluster
from writer.bootstrap import Writers, writer_status
from writer.leadership.skew import SkewMonitor

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def wallet(tmp_path: Path) -> WriterCluster:
    return WriterCluster(tmp_path)


async def led_after(seconds: float, *writers: Writers) -> list[int]:
    """Return how many partitions each writer leads after some virtual time."""
    await asyncio.sleep(seconds)
    return [sum(each.leader is not None for each in one.all_partitions) for one in writers]


async def test_a_writer_whose_clock_is_ahead_does_not_lead_even_alone(
    wallet: WriterCluster, caplog: pytest.LogCaptureFixture
) -> None:
    wallet.skews_s["fast"] = 3_600
    async with wallet.writer("fast") as fast:
        assert await led_after(10, fast) == [0]
        assert not any(wallet.server.streams[journal_stream(each)].messages for each in ALL)
        status = writer_status(fast)
        assert "fast is 3600 s ahead of NATS's, so it leads no partition" in status.clock_error
        assert status.clock_error in caplog.text
        assert not status.standing_by
        async with wallet.writer("good") as good:
            assert await led_after(10, fast, good) == [0, len(ALL)]
        wallet.skews_s["fast"] = 0  # its event clock is still ahead
        assert await led_after(10, fast) == [0]


async def test_a_leader_steps_down_while_its_clock_is_ahead(wallet: WriterCluster) -> None:
    async with wallet.writer("a") as first, wallet.writer("b") as second:
        await wallet.until_even()
        wallet.skews_s["a"] = 3_600
        assert await led_after(6, first, second) == [0, len(ALL)]
        wallet.skews_s["a"] = 0
        assert await led_after(20, first, second) == [2, 2]
        assert not writer_status(first).clock_error


@pytest.mark.parametrize("skew_s", [-3_600, 1.9])
async def test_a_clock_that_is_behind_or_slightly_ahead_is_tolerated(
    wallet: WriterCluster, skew_s: float
) -> None:
    wallet.skews_s["a"] = skew_s
    async with wallet.writer("a") as writer:
        assert await led_after(10, writer) == [len(ALL)]


async def test_a_single_machine_keeps_working_when_its_clock_is_set_back(
    wallet: WriterCluster,
) -> None:
    async with wallet.writer("a") as writer:
        await wallet.until_even()
        wallet.skews_s.update(a=-3_600, nats=-3_600)
        assert await led_after(10, writer) == [len(ALL)]


def test_a_late_renewal_from_before_the_clocks_were_set_back_is_no_evidence() -> None:
    """All clocks go back an hour between its sending and its storage. It returns 3 s later."""
    stored_ms = 1_700_000_000_000
    sent_ms = stored_ms + 3_600_000
    monitor = SkewMonitor(lambda: (sent_ms + 1_500, stored_ms + 3_000))
    monitor.compare((sent_ms, sent_ms), stored_ms)
    assert (monitor.ahead_ms, monitor.offset_ms) == (0, 0)


async def test_two_writers_outvote_a_slow_clock_of_nats(wallet: WriterCluster) -> None:
    async with wallet.writer("a") as first, wallet.writer("b") as second:
        await wallet.until_even()
        wallet.skews_s["nats"] = -60
        assert await led_after(20, first, second) == [2, 2]
        assert "Check the NATS servers' clocks" in writer_status(first).clock_error
