"""The proxy's listening port, with or without TLS.

It closes only after every accepted transfer has received a response. A client that stalls in the
TLS handshake holds no resources of the HTTP server: its socket is closed after a timeout, or sooner
if too many handshakes are pending.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, cast

from proxy.http.certificate import Certificate
from proxy.http.server import HttpServer

_BACKLOG: Final = 1_024

HANDSHAKES_MAX: Final = 1_000
"""Limit on concurrent TLS handshakes. Beyond it, the oldest one is aborted."""

HANDSHAKE_S: Final = 10.0

_TLS_SHUTDOWN_TIMEOUT_S: Final = 10.0
"""Time limit for a closing connection to flush its data and complete the TLS shutdown."""

_DRAIN_HANDSHAKES_S: Final = 0.2
"""How long shutdown waits for pending handshakes."""


class Handshakes:
    """Performs the TLS handshake on accepted connections, then hands them to `serve`."""

    def __init__(self, serve: Callable[[], asyncio.BaseProtocol], certificate: Certificate) -> None:
        self._serve = serve
        self._certificate = certificate
        self._tasks: dict[asyncio.Task[None], None] = {}
        """Pending handshakes, oldest first."""

    def __call__(self) -> asyncio.Protocol:
        """Return the asyncio protocol for a newly accepted connection."""
        return _Accepted(self.begin)

    def begin(self, client: socket.socket) -> None:
        """Begin the handshake with a client."""
        if len(self._tasks) >= HANDSHAKES_MAX:
            longest = next(iter(self._tasks))
            longest.cancel()
            del self._tasks[longest]
        task = asyncio.create_task(self._handshake(client))
        self._tasks[task] = None
        task.add_done_callback(lambda ended: self._tasks.pop(ended, None))

    async def end(self) -> None:
        """Wait briefly for pending handshakes, then abort the rest."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_DRAIN_HANDSHAKES_S)
        for task in self._tasks:
            task.cancel()

    async def _handshake(self, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with suppress(OSError):  # not a TLS client, certificate rejected, or disconnected
            await loop.connect_accepted_socket(
                self._serve,
                client,
                ssl=self._certificate.context(),
                ssl_handshake_timeout=HANDSHAKE_S,
                ssl_shutdown_timeout=_TLS_SHUTDOWN_TIMEOUT_S,
            )


class _Accepted(asyncio.Protocol):
    """Takes over the socket before the event loop reads from it.

    The loop could perform the handshake itself, but would not reveal which clients are stalled.
    """

    def __init__(self, begin: Callable[[socket.socket], None]) -> None:
        self._begin = begin

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        with suppress(OSError):  # out of file descriptors
            self._begin(transport.get_extra_info("socket").dup())
        cast(asyncio.Transport, transport).abort()  # closes only its own copy of the socket


class OpenPort:
    """A listening HTTP server. Call `close` to shut it down."""

    def __init__(
        self, server: HttpServer, listening: asyncio.Server, handshakes: Handshakes | None
    ) -> None:
        self._server = server
        self._listening = listening
        self._handshakes = handshakes

    @property
    def sockets(self) -> Sequence[socket.socket]:
        """The listening sockets; empty after `close`."""
        return self._listening.sockets

    async def close(self) -> None:
        """Stop accepting connections, respond to every transfer, and close all connections.

        This takes half a second, even if requests are still waiting for results. Thousands of final
        responses, or incomplete bodies, may add two seconds.
        """
        loop = asyncio.get_running_loop()
        for client in self._close_listening():
            if self._handshakes is None:
                await loop.connect_accepted_socket(self._server, client)
            else:
                self._handshakes.begin(client)
        if self._handshakes is not None:
            await self._handshakes.end()
        await self._server.end()

    def _close_listening(self) -> list[socket.socket]:
        """Stop listening, and return the connections that the kernel has already accepted.

        Closing the socket would reset them, so a duplicate keeps it open until the backlog is
        drained.
        """
        copies = [socket.socket(fileno=os.dup(sock.fileno())) for sock in self.sockets]
        self._listening.close()
        clients = []
        for copy in copies:
            with copy, suppress(BlockingIOError):
                while True:
                    client, _ = copy.accept()
                    client.setblocking(False)  # noqa: FBT003  # positional-only
                    clients.append(client)
        return clients


async def listen(
    server: HttpServer,
    *,
    host: str,
    port: int,
    certificate: Certificate | None = None,
) -> OpenPort:
    """Listen on a port that several processes can share (SO_REUSEPORT); 0 picks a free one.

    Serve HTTPS if a certificate is given. The host `::` stands for all IPv6 and IPv4 addresses.
    """
    loop = asyncio.get_running_loop()
    handshakes = None if certificate is None else Handshakes(server, certificate)
    accept = handshakes or server
    if host == "::":  # the loop's own socket would serve only IPv6
        listening = await loop.create_server(accept, sock=_on_all_addresses(port), backlog=_BACKLOG)
    else:
        listening = await loop.create_server(accept, host, port, reuse_port=True, backlog=_BACKLOG)
    return OpenPort(server, listening, handshakes)


def _on_all_addresses(port: int) -> socket.socket:
    """Return a dual-stack socket, or an IPv4 socket if the kernel has no IPv6."""
    has_ipv6 = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
    return socket.create_server(("", port), family=family, reuse_port=True, dualstack_ipv6=has_ipv6)
