"""The parent-death signal (`PR_SET_PDEATHSIG` in prctl(2)), which kills orphaned children.

On Linux the kernel kills the child when the supervisor dies, even by SIGKILL. Elsewhere the child
keeps running, and an orphaned nats-server keeps the data folder locked.
"""

import ctypes
import os
import signal
import sys
from collections.abc import Callable
from typing import Final

PR_SET_PDEATHSIG: Final = 1  # <linux/prctl.h>


def die_with(parent: int) -> Callable[[], None] | None:
    """Return a `preexec_fn` that sets the parent-death signal, or None if this is not Linux.

    Start the child from the main thread: the signal is sent when the spawning thread exits.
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
