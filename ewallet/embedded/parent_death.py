"""Lets a child process end with its parent.

On Linux the kernel kills the child when the supervisor dies, even by kill -9. Elsewhere the child
continues. If it is the nats-server, it keeps the data folder locked.
"""

import ctypes
import os
import signal
import sys
from collections.abc import Callable
from typing import Final

PR_SET_PDEATHSIG: Final = 1  # <linux/prctl.h>


def die_with(parent: int) -> Callable[[], None] | None:
    """Return the function that a new child calls before its program starts; None without Linux.

    The child must be started on the main thread, because the kernel watches the thread that starts
    it.
    """
    if sys.platform != "linux":
        return None
    # Loaded before the fork: after it, only the system call is left to do.
    prctl = ctypes.CDLL(None, use_errno=True).prctl

    def die_with_parent() -> None:
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:  # it died before prctl
            os._exit(os.EX_UNAVAILABLE)

    return die_with_parent
