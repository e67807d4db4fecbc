"""What counts as a hang. `tests/system/faults/test_hangs.py` tries it on a whole wallet."""

import signal
import subprocess
from collections.abc import Iterator
from itertools import chain, count, cycle
from pathlib import Path

import pytest

from ewallet.host.hangs import IDLE_PROBES_MAX, await_hang, take_heartbeat
from tests.support.platforms import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("the states of threads in /proc")]


async def probes_until_hang(script: str, signs: Iterator[bool], stops_at: int | None = None) -> int:
    probes = count()

    def is_alive() -> bool:
        if next(probes) == stops_at:
            process.send_signal(signal.SIGSTOP)
        return next(signs)

    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE) as process:  # noqa: ASYNC220
        try:
            await await_hang(is_alive, process.pid, interval_s=0.005)
        finally:
            process.kill()
    return next(probes)


async def test_a_silent_process_hangs_only_once_it_has_stopped_working() -> None:
    busy_probes = 30 * IDLE_PROBES_MAX
    probes = await probes_until_hang("while :; do :; done", cycle([False]), stops_at=busy_probes)
    assert probes >= busy_probes + IDLE_PROBES_MAX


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
