"""Takes from Python on Linux what macOS lacks, in each process with this folder on PYTHONPATH.

This exercises our fallbacks. It is no substitute for a run on macOS.
"""

import os
import platform
import resource
import socket

_OPEN_MAX = 10_240
_setrlimit = resource.setrlimit


def _capped_setrlimit(kind: int, limits: tuple[int, int]) -> None:
    if kind == resource.RLIMIT_NOFILE and limits[0] > _OPEN_MAX:
        raise ValueError("current limit exceeds maximum limit")
    _setrlimit(kind, limits)


if platform.system() == "Linux":
    vars(platform)["system"] = lambda: "Darwin"
    for name in ("fdatasync", "posix_fadvise", "posix_fallocate", "RWF_NOWAIT"):
        vars(os).pop(name, None)
    # There, SO_REUSEADDR doesn't let two sockets bind the same address.
    vars(socket)["SO_REUSEADDR"] = socket.SO_KEEPALIVE
    vars(resource)["setrlimit"] = _capped_setrlimit
    _setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
