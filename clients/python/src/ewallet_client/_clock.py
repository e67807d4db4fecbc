"""A monotonic clock that keeps running while an application's test freezes time.

freezegun replaces `time.monotonic` in every module, so a deadline by that clock would never pass.
"""

import time
from typing import Final

_HAS_POSIX_CLOCKS: Final = hasattr(time, "clock_gettime")


class _Fallback:
    """For Windows. freezegun doesn't look into classes, so this is real unless imported frozen."""

    monotonic = staticmethod(time.monotonic)


def real_time_s() -> float:
    """Return the seconds since an arbitrary moment."""
    if _HAS_POSIX_CLOCKS:
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return _Fallback.monotonic()
