"""What counts as a hang. `tests/system/faults/test_hangs.py` tries it on a whole wallet."""

import subprocess
from collections.abc import Iterator
from itertools import chain, count, cycle
from pathlib import Path

import pytest

from ewallet.host.hangs import IDLE_PROBES_MAX, SILENT_PROBES_MAX, await_hang, take_heartbeat
from tests.support.platforms import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("the states of threads in /proc")]


async def probes_until_hang(script: str, signs: Iterator[bool]) -> int:
    probes = count()

    def is_alive() -> bool:
        next(probes)
        return next(signs)

    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE) as process:  # noqa: ASYNC220
        try:
            await await_hang(is_alive, process.pid, interval_s=0.005)
        finally:
            process.kill()
    return next(probes)


async def test_a_silent_process_gets_far_longer_if_it_works_than_if_it_waits() -> None:
    assert await probes_until_hang("while :; do :; done", cycle([False])) == SILENT_PROBES_MAX
    assert await probes_until_hang("read line", cycle([False])) < SILENT_PROBES_MAX


async def test_short_silences_do_not_add_up() -> None:
    signs = ([False] * (IDLE_PROBES_MAX - 1) + [True]) * 25
    probes = await probes_until_hang("read line", chain(signs, cycle([False])))
    assert probes == len(signs) + IDLE_PROBES_MAX


def test_each_heartbeat_counts_once(tmp_path: Path) -> None:
    ready_file = tmp_path / "writer"
    ready_file.touch()
    assert take_heartbeat(ready_file)
    assert not take_heartbeat(ready_file)


def test_a_service_is_not_blamed_for_a_file_that_nobody_can_touch(tmp_path: Path) -> None:
    assert take_heartbeat(tmp_path / "deleted" / "writer")
