"""The port on which a proxy listens, with or without TLS.

It closes only after every accepted transfer was answered. A client that stalls in a TLS handshake
holds nothing of the HTTP server. Its socket is closed after some seconds, or sooner if many others
come.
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
"""One more ends the handshake that has taken longest."""

HANDSHAKE_S: Final = 10.0

_CLOSING_S: Final = 10.0
"""How long a closing connection may take to send the rest and to confirm the end."""

_LAST_HANDSHAKES_S: Final = 0.2
"""How long a stopping server waits for handshakes."""


class Handshakes:
    """Makes TLS connections of accepted ones, and gives them to `serve`."""

    def __init__(self, serve: Callable[[], asyncio.BaseProtocol], certificate: Certificate) -> None:
        self._serve = serve
        self._certificate = certificate
        self._tasks: dict[asyncio.Task[None], None] = {}
        """In the order in which they began."""

    def __call__(self) -> asyncio.Protocol:
        """Return the protocol of a connection that was just accepted."""
        return _Accepted(self.begin)

    def begin(self, client: socket.socket) -> None:
        """Begin the handshake with a client."""
        if len(self._tasks) >= HANDSHAKES_MAX:
            longest = next(iter(self._tasks))
            longest.cancel()
            del self._tasks[longest]
        task = asyncio.create_task(self._shake_hands(client))
        self._tasks[task] = None
        task.add_done_callback(lambda ended: self._tasks.pop(ended, None))

    async def end(self) -> None:
        """Wait a moment for the handshakes under way, and drop the others."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_LAST_HANDSHAKES_S)
        for task in self._tasks:
            task.cancel()

    async def _shake_hands(self, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with suppress(OSError):  # the client speaks no TLS, rejects the certificate, or has gone
            await loop.connect_accepted_socket(
                self._serve,
                client,
                ssl=self._certificate.context(),
                ssl_handshake_timeout=HANDSHAKE_S,
                ssl_shutdown_timeout=_CLOSING_S,
            )


class _Accepted(asyncio.Protocol):
    """Takes the socket from the event loop before it reads from it.

    The loop itself could do the handshake, but would not tell which client stalls.
    """

    def __init__(self, begin: Callable[[socket.socket], None]) -> None:
        self._begin = begin

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        with suppress(OSError):  # the process may open no further file
            self._begin(transport.get_extra_info("socket").dup())
        cast(asyncio.Transport, transport).abort()  # closes only its own copy of the socket


class OpenPort:
    """An HTTP server that listens on a port. Call `close` at the end."""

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
        """Stop accepting connections, answer every transfer, and close all connections.

        This takes half a second, even if requests still wait for results. Thousands of last answers
        and unfinished bodies may take two seconds more.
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

        Closing the socket alone would reset them, so a copy keeps it open until they are taken out.
        """
        copies = [socket.socket(fileno=os.dup(each.fileno())) for each in self.sockets]
        self._listening.close()
        clients = []
        for copy in copies:
            with copy, suppress(BlockingIOError):
                while True:
                    client, _ = copy.accept()
                    client.setblocking(False)  # noqa: FBT003  # the only way to say it
                    clients.append(client)
        return clients


async def listen(
    server: HttpServer,
    *,
    host: str,
    port: int,
    certificate: Certificate | None = None,
) -> OpenPort:
    """Listen on a port, which several processes can share; 0 chooses a free one.

    With a certificate the port speaks HTTPS.
    """
    loop = asyncio.get_running_loop()
    handshakes = None if certificate is None else Handshakes(server, certificate)
    listening = await loop.create_server(
        handshakes or server, host, port, reuse_port=True, backlog=_BACKLOG
    )
    return OpenPort(server, listening, handshakes)
