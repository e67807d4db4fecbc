"""Clients without a key that try to use up a proxy's memory over TLS."""

import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final

from infra.runtime.process import raise_open_file_limit

_PIPELINED: Final = 10
_PADDING: Final = b"".join(b"X-Padding-%d: %b\r\n" % (number, b"x" * 7_500) for number in range(8))
_LARGE_REQUEST: Final = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % _PADDING
_SMALL_REQUEST: Final = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
_THREADS: Final = 4
_DEADLINE_S: Final = 120.0
"""Only there to end a hung test."""


class Strangers:
    """Connections that each pipeline ten health checks with 60 KB of headers, and then idle.

    A small request follows the ten. A proxy keeps a connection's latest request, and would
    otherwise close most of the connections to stay within its limit on large headers.
    """

    def __init__(self, host: str, port: int, tls: ssl.SSLContext) -> None:
        self._address = host, port
        self._tls = tls
        self._clients: list[ssl.SSLSocket] = []

    def add(self, count: int) -> None:
        """Open more connections. Return when each has got its responses, or has been closed."""
        raise_open_file_limit(len(self._clients) + count)
        with ThreadPoolExecutor(_THREADS) as threads:
            for visit in [threads.submit(self._visit) for _ in range(count)]:
                visit.result()

    def count_open(self) -> int:
        """Return the number of connections that the proxy has not closed."""
        return sum(map(_is_open, self._clients))

    def leave(self) -> None:
        """Close all connections."""
        for client in self._clients:
            client.close()

    def _visit(self) -> None:
        plain = socket.create_connection(self._address, _DEADLINE_S)
        with suppress(ConnectionError, ssl.SSLEOFError):  # evicted
            client = self._tls.wrap_socket(plain, server_hostname="localhost")
            self._clients.append(client)
            client.sendall(_LARGE_REQUEST * _PIPELINED + _SMALL_REQUEST)
            received = b""
            while received.count(b"HTTP/1.1 200 OK\r\n") <= _PIPELINED:
                data = client.recv(4_096)
                if not data:
                    return
                received += data


def _is_open(client: ssl.SSLSocket) -> bool:
    client.settimeout(0)
    try:
        while client.recv(4_096):
            pass
    except ssl.SSLWantReadError:
        return True
    except OSError:
        return False
    return False


@contextmanager
def idle_strangers(host: str, port: int, tls: ssl.SSLContext, count: int) -> Iterator[Strangers]:
    """Keep `count` connections of `Strangers` open. The certificate must be for localhost.

    The proxy closes them after EWALLET_HTTP_IDLE_S, so raise that setting for a long test.
    """
    strangers = Strangers(host, port, tls)
    try:
        strangers.add(count)
        yield strangers
    finally:
        strangers.leave()
