"""This machine's clock."""

import time


def unix_ms() -> int:
    """Return the present time, Unix ms."""
    return time.time_ns() // 1_000_000


def unix_us() -> int:
    """Return the present time, Unix µs."""
    return time.time_ns() // 1_000
