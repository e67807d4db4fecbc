"""The proxy's listening port, with or without TLS.

It closes only after every accepted transfer has received a response. A client that stalls in the
TLS handshake holds no resources of the HTTP server: its socket is closed after a timeout, or sooner
if too many handshakes are pending.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Final

from msgspec import Struct

from infra.fail_stop import fail_stop
from proxy.http.connection import Connection
from proxy.server.certificate import Certificate
from proxy.server.http_server import HttpServer
from proxy.server.tls import CHUNK_BYTES, TlsTransport

_log = logging.getLogger(__name__)

_BACKLOG: Final = 1_024

ACCEPTS_MAX: Final = 64
"""Connections accepted per iteration of the event loop. Beyond the server's limit, each needs a
spare file descriptor until it is rejected.
"""

_ACCEPT_RETRY_S: Final = 0.1
"""How long accepting pauses when the process is out of file descriptors or memory."""


class HandshakeLimits(Struct, frozen=True, kw_only=True):
    """The limits on a port's TLS handshakes."""

    pending_max: int = 1_000
    """Limit on concurrent handshakes. Beyond it, the oldest one is aborted."""
    timeout_s: float = 10.0
    drain_s: float = 0.2
    """How long shutdown waits for pending handshakes."""


HANDSHAKE_LIMITS: Final = HandshakeLimits()


class Handshakes:
    """Performs the TLS handshake on accepted connections, then hands them to `serve`."""

    def __init__(
        self,
        serve: Callable[[], Connection],
        certificate: Certificate,
        limits: HandshakeLimits,
    ) -> None:
        self._serve = serve
        self._certificate = certificate
        self._limits = limits
        self._read_buffer = memoryview(bytearray(CHUNK_BYTES))
        self._tasks: dict[asyncio.Task[None], None] = {}
        """Pending handshakes, oldest first."""

    def begin(self, client: socket.socket) -> None:
        """Begin the handshake with a client."""
        if len(self._tasks) >= self._limits.pending_max:
            longest = next(iter(self._tasks))
            longest.cancel()
            del self._tasks[longest]
        task = asyncio.create_task(self._handshake(client))
        self._tasks[task] = None
        task.add_done_callback(lambda ended: self._tasks.pop(ended, None))

    async def end(self) -> None:
        """Wait briefly for pending handshakes, then abort the rest."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=self._limits.drain_s)
        for task in self._tasks:
            task.cancel()

    async def _handshake(self, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        tls = TlsTransport(self._certificate.context(), self._serve, self._read_buffer)
        try:
            await loop.connect_accepted_socket(lambda: tls, client)
        except OSError:  # disconnected
            return
        timer = loop.call_later(self._limits.timeout_s, tls.abort)
        try:
            await tls.handshake_ended.wait()
        finally:
            timer.cancel()
            if not tls.handshake_ended.is_set():  # evicted, or the port is closing
                tls.abort()


class OpenPort:
    """A listening HTTP server. Call `close` to shut it down.

    It accepts connections itself, because uvloop accepts only one per iteration of the event loop.
    A busy proxy's iterations are long, so a health check would wait for seconds behind a burst of
    new clients.
    """

    def __init__(
        self, server: HttpServer, sockets: Sequence[socket.socket], handshakes: Handshakes | None
    ) -> None:
        self.sockets = sockets
        """The listening sockets; empty after `close`."""
        self._server = server
        self._handshakes = handshakes
        self._loop = asyncio.get_running_loop()
        self._connecting: set[asyncio.Task[None]] = set()
        self._is_exhausted = False
        """Whether the last attempt to accept lacked a file descriptor or memory."""
        for listening in sockets:
            listening.setblocking(False)  # noqa: FBT003  # positional-only
            listening.listen(_BACKLOG)
            self._watch(listening)

    async def close(self) -> None:
        """Stop accepting connections, respond to every transfer, and close all connections.

        This takes half a second, even if requests are still waiting for results. Thousands of final
        responses, or incomplete bodies, may add two seconds.
        """
        for listening in self.sockets:
            # Closing would reset the connections that the kernel has already accepted.
            self._accept(listening, count_max=2 * _BACKLOG)
            self._loop.remove_reader(listening.fileno())
            listening.close()
        self.sockets = ()
        if self._connecting:
            await asyncio.wait(self._connecting)
        if self._handshakes is not None:
            await self._handshakes.end()
        await self._server.end()

    @fail_stop
    def _watch(self, listening: socket.socket) -> None:
        if listening in self.sockets:
            self._loop.add_reader(listening.fileno(), self._accept, listening, ACCEPTS_MAX)

    def _accept(self, listening: socket.socket, count_max: int) -> None:
        for _ in range(count_max):
            try:
                client, _address = listening.accept()
            except BlockingIOError:
                return
            except ConnectionAbortedError:
                continue
            except OSError as error:  # the socket stays readable, so the loop would spin
                if not self._is_exhausted:
                    _log.warning("Can't accept connections: %s. Check the process's limits.", error)
                self._is_exhausted = True
                # Schedule the retry first. If that fails, the loop still watches the socket.
                self._loop.call_later(_ACCEPT_RETRY_S, self._watch, listening)
                self._loop.remove_reader(listening.fileno())
                return
            self._is_exhausted = False
            self._begin(client)

    def _begin(self, client: socket.socket) -> None:
        client.setblocking(False)  # noqa: FBT003  # positional-only
        if self._handshakes is not None:
            self._handshakes.begin(client)
            return
        task = asyncio.create_task(self._connect(client))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)

    async def _connect(self, client: socket.socket) -> None:
        with suppress(OSError):  # disconnected
            await self._loop.connect_accepted_socket(self._server, client)


async def listen(
    server: HttpServer,
    *,
    host: str,
    port: int,
    certificate: Certificate | None = None,
    handshake_limits: HandshakeLimits = HANDSHAKE_LIMITS,
) -> OpenPort:
    """Listen on a port that several processes can share (SO_REUSEPORT); 0 picks a free one.

    Serve HTTPS if a certificate is given. The host `::` stands for all IPv6 and IPv4 addresses.
    """
    handshakes = None if certificate is None else Handshakes(server, certificate, handshake_limits)
    return OpenPort(server, await _bind(host, port), handshakes)


async def _bind(host: str, port: int) -> list[socket.socket]:
    """Return a bound socket for each address of a host."""
    if host == "::":  # the loop's own socket would serve only IPv6
        return [_on_all_addresses(port)]
    bound = await asyncio.get_running_loop().create_server(
        asyncio.Protocol, host, port, reuse_port=True, start_serving=False
    )
    with closing(bound):
        return [socket.socket(fileno=os.dup(each.fileno())) for each in bound.sockets]


def _on_all_addresses(port: int) -> socket.socket:
    """Return a dual-stack socket, or an IPv4 socket if the kernel has no IPv6."""
    has_ipv6 = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
    return socket.create_server(("", port), family=family, reuse_port=True, dualstack_ipv6=has_ipv6)
