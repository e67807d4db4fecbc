"""Measures memory usage, so that the wallet stops growing before it runs out of memory."""

from pathlib import Path
from typing import Final, NamedTuple

from infra.storage.paths import exists

MEMORY_PERCENT_MAX: Final = 90
"""Above this usage no accounts are opened and no holds placed. Other requests add little."""

_LIMITS: Final = {
    "sys/fs/cgroup/memory.max": "anon",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "total_rss",
}
"""A container's memory limit file in cgroup v2 and v1 → the key in the adjacent `memory.stat` that
holds the usage of all its processes.
"""

_UNREPORTED: Final = (OSError, KeyError, ValueError, IndexError)
"""The errors from reading a file that the system lacks, or that has another format."""


class _Limit(NamedTuple):
    """A container's memory limit, and where its usage is reported."""

    size_bytes: int
    statistics: Path
    usage_key: str


def memory_percent(root: Path = Path("/")) -> int:
    """Return memory usage in percent of the container's limit, or else of the machine's memory.

    Return 0 if the system doesn't report it.
    """
    try:
        machine_kib = _numbers(root / "proc/meminfo")
        if limit := _container_limit(root, machine_kib["MemTotal:"]):
            used_bytes = _numbers(limit.statistics)[limit.usage_key]
            return 100 * used_bytes // limit.size_bytes
        return 100 - 100 * machine_kib["MemAvailable:"] // machine_kib["MemTotal:"]
    except _UNREPORTED:
        return 0


def container_memory_bytes(root: Path = Path("/")) -> int | None:
    """Return the container's memory limit, or None if there is none or the system doesn't tell."""
    try:
        limit = _container_limit(root, _numbers(root / "proc/meminfo")["MemTotal:"])
    except _UNREPORTED:
        return None
    return limit.size_bytes if limit else None


def _container_limit(root: Path, machine_kib: int) -> _Limit | None:
    """Return the container's limit, if it is below the machine's memory."""
    for name, usage_key in _LIMITS.items():
        path = root / name
        limit = path.read_text().strip() if exists(path) else "max"
        # cgroup v1 reports a huge number where v2 says "max".
        if limit.isdecimal() and int(limit) < 1_024 * machine_kib:
            return _Limit(int(limit), path.with_name("memory.stat"), usage_key)
    return None


def _numbers(path: Path) -> dict[str, int]:
    """Parse a file with a name and an integer on each line."""
    lines = map(str.split, path.read_text().splitlines())
    return {name: int(number) for name, number, *_ in lines}
