"""Measures how full the memory is, so that the wallet stops growing before it runs out."""

from pathlib import Path
from typing import Final

MEMORY_PERCENT_MAX: Final = 90
"""Beyond this the wallet opens no accounts. Everything else needs hardly more memory."""

_LIMITS: Final = {
    "sys/fs/cgroup/memory.max": "anon",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "total_rss",
}
"""Files with a container's limit, in the two versions of Linux control groups. `memory.stat` beside
them has the memory of all its processes under these names."""


def memory_percent(root: Path = Path("/")) -> int:
    """Return the used part of the container's memory, or without a limit, of the machine's.

    Return 0 where the system doesn't tell.
    """
    try:
        machine = _numbers(root / "proc/meminfo")
        for name, used in _LIMITS.items():
            path = root / name
            limit = path.read_text().strip() if path.exists() else "max"
            if limit.isdecimal() and int(limit) < 1_024 * machine["MemTotal:"]:
                return 100 * _numbers(path.with_name("memory.stat"))[used] // int(limit)
        return 100 - 100 * machine["MemAvailable:"] // machine["MemTotal:"]
    except (OSError, KeyError, ValueError, IndexError):
        return 0


def _numbers(path: Path) -> dict[str, int]:
    """Return the numbers of a file with a name and a number in each line."""
    lines = map(str.split, path.read_text().splitlines())
    return {name: int(number) for name, number, *_ in lines}
