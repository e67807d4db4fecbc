"""Visit one proxy at a fixed rate, over TLS, and fail unless its memory levels off."""

import argparse
import asyncio
import sys
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import psutil
import uvloop

from proxy.access.authentication import CACHE_ENTRIES_MAX
from tests.churn.verdict import GROWTH_MB_MAX, PERIODS, growth_mb, levels_mb
from tests.churn.visits import VISITS, Visit, Visitors
from tests.system.embedded_stack import Stack

_STAY_S: Final = 3.0
"""Long enough for some connections to survive a collection of the youngest generation."""

_VISIT_S_MAX: Final = 60.0

_CATCH_UP_S_MAX: Final = 0.25
"""A longer delay extends the run instead of raising its rate."""


async def _fill_token_cache(visitors: Visitors) -> None:
    """Bring the proxy's cache to its limit, or its growth would look like a leak."""
    async with visitors.connected(stays=False) as client:
        for _ in range(CACHE_ENTRIES_MAX):
            async with asyncio.timeout(_VISIT_S_MAX):
                await client.send(visitors.request("GET /wallet/accounts/shop?x"), expect=400)


async def _churn(visitors: Visitors, proxy: psutil.Process, seconds: int, rate: int) -> list[float]:
    """Return the proxy's resident memory after each `rate` visits, MB. Raise if a visit fails."""
    # After a stall, a burst of connections would raise the memory, which malloc then keeps.
    slots = asyncio.Semaphore(int(rate * _STAY_S))
    clock = asyncio.get_running_loop().time
    visits = cycle(VISITS)
    samples_mb = []

    async def make(visit: Visit) -> None:
        async with asyncio.timeout(_VISIT_S_MAX):
            await visit(visitors)
        slots.release()

    await visitors.open_accounts()
    await _fill_token_cache(visitors)
    proxy.cpu_percent()  # starts the measurement
    due_s = clock()
    async with asyncio.TaskGroup() as tasks:
        for second in range(1, seconds + 1):
            for _ in range(rate):
                await slots.acquire()
                tasks.create_task(make(next(visits)))
                due_s = max(due_s + 1 / rate, clock() - _CATCH_UP_S_MAX)
                await asyncio.sleep(due_s - clock())
            samples_mb.append(proxy.memory_info().rss / 1e6)
            if second % 60 == 0:
                print(
                    f"{second * rate:,} visits: {samples_mb[-1]:.1f} MB,"
                    f" {proxy.num_fds()} open files, {proxy.cpu_percent():.0f} % of a core",
                    flush=True,
                )
    return samples_mb


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.churn", description=__doc__)
    parser.add_argument("--minutes", type=int, default=30, help="longer on a busy machine")
    parser.add_argument("--rate", type=int, default=40, help="visits per second")
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        stack = Stack(Path(folder, "wallet"))
        try:
            visitors = Visitors(stack, Path(folder), has_tls=True, stay_s=_STAY_S)
            (pid,) = stack.pids("proxy")
            proxy = psutil.Process(pid)  # sampling it fails if it is restarted
            samples_mb = uvloop.run(_churn(visitors, proxy, options.minutes * 60, options.rate))
            stack.stop()
            visitors.check_log()
        finally:
            stack.end()

    levels = ", ".join(f"{level:.1f}" for level in levels_mb(samples_mb))
    grown_mb = growth_mb(samples_mb)
    print(f"Median memory in {PERIODS} periods: {levels} MB.")
    print(f"Growth since the third: {grown_mb:.1f} MB, of {GROWTH_MB_MAX} MB allowed.")
    if grown_mb > GROWTH_MB_MAX:
        print(
            "FAILED: the proxy keeps growing. Look for the cause with tests/churn/test_visits.py."
        )
        return 1
    print("Passed: the proxy's memory has levelled off.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
