"""What the machine did in each second of a run, to tell its stalls from the wallet's."""

import asyncio
import os
import time
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import psutil

CONTROL_BAD_SECONDS_MAX: Final = 2
"""Bad seconds that a run without faults may have. Its 15 processes share the machine's cores with
the load, which delays a request now and then. A stall of four seconds makes at least three."""


class MachineState(NamedTuple):
    """The machine during one second. Percentages are of all cores."""

    idle_percent: float
    iowait_percent: float
    steal_percent: float
    """The time that a hypervisor gave to other machines."""
    load: float
    """The load average of the last minute."""
    late_s: float
    """How late the load generator's own timer fired at the end of that second."""


async def watch_machine(began_s: float, states: dict[int, MachineState]) -> None:
    """Add each second since `began_s` to `states` when it is over, until cancelled."""
    psutil.cpu_times_percent()  # each call measures since the previous one
    while True:
        # After a late timer, skip a short remainder: psutil's percentages of it would be too low.
        second = round(time.monotonic() - began_s)
        due_s = began_s + second + 1
        await asyncio.sleep(due_s - time.monotonic())
        late_s = time.monotonic() - due_s
        cpu = psutil.cpu_times_percent()._asdict()
        load, _, _ = os.getloadavg()
        states[second] = MachineState(cpu["idle"], cpu["iowait"], cpu["steal"], load, late_s)


def machine_table(
    bad_seconds: Mapping[int, float], states: Mapping[int, MachineState]
) -> Iterator[str]:
    """Yield the lines of a Markdown table with the machine's state in each bad second.

    A slow request also waits during the next second, so that gets a row too. If the load generator
    slept through most of a second, its row shows the previous measurement, which covers it.
    """
    yield "| second | longest bad wait | idle | I/O wait | stolen | load | generator late by |"
    yield "|---:|---:|---:|---:|---:|---:|---:|"
    for second in sorted({*bad_seconds, *(each + 1 for each in bad_seconds)}):
        measured = [each for each in states if each <= second]
        if not measured:
            continue
        state = states[max(measured)]
        wait = f"{bad_seconds[second]:.2f} s" if second in bad_seconds else ""
        yield (
            f"| {second} | {wait} | {state.idle_percent:.0f} % | {state.iowait_percent:.0f} %"
            f" | {state.steal_percent:.0f} % | {state.load:.1f} | {state.late_s:.2f} s |"
        )
