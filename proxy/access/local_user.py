"""Keeps other users of the machine out of a wallet that has no authentication.

They can't read its data folder, but anyone can connect to a loopback port. Linux names the user of
the client's socket: see sock_diag(7). A reverse proxy may run as root, so forwarded requests are
rejected too.
"""

import errno
import logging
import os
import socket
import struct
import sys
from typing import Any, Final

from aiohttp import web

_log = logging.getLogger(__name__)

_FORWARDING_HEADERS: Final = (
    "Forwarded",
    "Via",
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Proto",
    "X-Real-IP",
)

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLMSG_ERROR: Final = 2
_NLM_F_REQUEST: Final = 1
_ALL_STATES: Final = 0xFFFF_FFFF
_NO_COOKIE: Final = b"\xff" * 8
_TCP_LISTEN: Final = 10

_HEADER: Final = struct.Struct("=IHH8x")
"""nlmsghdr: length, type and flags."""
_REQUEST: Final = struct.Struct("=BB2xI")
"""inet_diag_req_v2 before the socket's id: family, protocol and states."""
_SOCKET_ID: Final = struct.Struct("!HH16s16s4x8s")
"""inet_diag_sockid: the own and the remote port, the own and the remote address, and a cookie."""
_RESPONSE: Final = struct.Struct("=xB62xII")
"""inet_diag_msg: state, user and inode."""
_ERROR: Final = struct.Struct("=i")
_RESPONSE_BYTES_MAX: Final = 8_192

_UNSUPPORTED: Final = frozenset(
    {errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EOPNOTSUPP, errno.ENOENT}
)
"""What a kernel without sock_diag, or without its module for TCP, says about a live socket."""

Address = tuple[Any, ...]
"""As from `getpeername`: the host and the port come first."""


class LocalUser:
    """Decides whether a connection comes from the user of this process, or from root."""

    def __init__(self) -> None:
        """Raise OSError if the kernel fails for another reason than a lack of support."""
        self._user_ids = {0, os.geteuid()}
        self.can_name_users = _can_name_users()
        if not self.can_name_users:
            _log.info("This platform can't name a connection's user, so all local users may pay.")

    def owns(self, client: Address | None, server: Address | None) -> bool:
        """Return whether the client may use the wallet. After any error, it may not."""
        if not self.can_name_users:
            return True
        if client is None or server is None:
            return False
        try:
            return user_of(client, server) in self._user_ids
        except OSError:
            return False


def is_forwarded(request: web.BaseRequest) -> bool:
    """Return whether a reverse proxy has marked a request as someone else's."""
    return any(map(request.headers.__contains__, _FORWARDING_HEADERS))


def user_of(client: Address, server: Address) -> int | None:
    """Return the user of the client's end of a TCP connection, or None if it has been closed.

    Raise OSError if this machine has no such socket, or the kernel fails.
    """
    if sys.platform != "linux":
        raise OSError(errno.EAFNOSUPPORT, "Only Linux has sock_diag.")
    family = socket.AF_INET6 if ":" in client[0] else socket.AF_INET
    hosts = (socket.inet_pton(family, each[0].partition("%")[0]) for each in (client, server))
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, _ALL_STATES)
    request += _SOCKET_ID.pack(client[1], server[1], *hosts, _NO_COOKIE)
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        response = kernel.recv(_RESPONSE_BYTES_MAX, socket.MSG_DONTWAIT)  # `send` has queued it
    _, kind, _ = _HEADER.unpack_from(response)
    if kind == _NLMSG_ERROR:
        (negative_code,) = _ERROR.unpack_from(response, _HEADER.size)
        raise OSError(-negative_code, os.strerror(-negative_code))
    state, user_id, inode = _RESPONSE.unpack_from(response, _HEADER.size)
    # A closed socket has no inode, and may be reported as root's. Once it is gone, the kernel
    # reports any socket that listens on its port.
    if inode == 0 or state == _TCP_LISTEN:
        return None
    return int(user_id)


def _can_name_users() -> bool:
    """Ask about a socket of this process. Sandboxes such as gVisor lack sock_diag."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        try:
            user_of(listening.getsockname(), ("127.0.0.1", 0))
        except OSError as error:
            if error.errno in _UNSUPPORTED:
                return False
            raise
    return True
