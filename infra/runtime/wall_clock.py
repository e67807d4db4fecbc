"""The system's wall clock."""

import time


def unix_ms() -> int:
    """Return the current time in Unix ms."""
    return time.time_ns() // 1_000_000


def unix_us() -> int:
    """Return the current time in Unix µs."""
    return time.time_ns() // 1_000
