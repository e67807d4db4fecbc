"""Whether this machine has IPv6, which many containers lack."""

import socket
from typing import Final

import pytest


def _has_loopback() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


HAS_IPV6: Final = _has_loopback()
needs_ipv6: Final = pytest.mark.skipif(not HAS_IPV6, reason="this machine has no address ::1")
