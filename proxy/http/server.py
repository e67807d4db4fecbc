"""The HTTP server: it limits connections and heads, and answers every transfer before it stops.

It uses aiohttp's protocol without its Application, which would make transfers slower.
"""

import asyncio
from contextlib import suppress
from typing import Final

from aiohttp import web

from contracts.limits import HEADER_BYTES_MAX
from proxy.http.app import App
from proxy.http.connection import Connection
from proxy.http.responses import problem_response
from proxy.http.routing import Routes
from proxy.problems import TOO_MANY_CONNECTIONS, Problem

REQUEST_LINE_BYTES_MAX: Final = 4_096
"""The longest valid URL has under 600 bytes."""

HEADERS_MAX: Final = 64

READ_BUFFER_BYTES: Final = 16 * 1_024
"""aiohttp stops reading from a client at twice this size."""

LINGER_S: Final = 2.0
"""How long the server reads and drops the rest of a request that it has answered. Closing earlier
could keep the client from reading the answer."""

_LAST_REQUESTS_S: Final = 0.5
"""How long a stopping server waits for results, and for the next request on each open connection.
The answer to that request tells the client that the connection closes."""

_LAST_RESPONSES_S: Final = 1.0
"""How long the last answers may take after that. Thousands of them need less. After twice this
time, requests whose bodies still arrive are cut off."""


class HttpServer(web.Server):
    """The HTTP server of one process. Create it inside its event loop."""

    def __init__(self, app: App) -> None:
        super().__init__(Routes(app).dispatch)
        self._app = app
        self._open_connections = 0
        self._all_closed = asyncio.Event()

    def __call__(self) -> web.RequestHandler:
        """Return the protocol of a new connection."""
        return Connection(
            self,
            self._app,
            loop=asyncio.get_running_loop(),
            # It also counts from the start of the connection, so it bounds the first head too.
            keepalive_timeout=self._app.idle_timeout_s,
            access_log=None,
            max_line_size=REQUEST_LINE_BYTES_MAX,
            max_field_size=HEADER_BYTES_MAX,
            max_headers=HEADERS_MAX,
            lingering_time=LINGER_S,
            read_bufsize=READ_BUFFER_BYTES,
            auto_decompress=False,
        )

    def disconnect_unauthorized(self) -> None:
        """Close the open connections of clients whose key or token is no longer valid."""
        for client in list(self._app.watching):
            if not self._app.authenticator.is_current(client.identity):
                client.go_away()

    async def end(self) -> None:
        """Answer every transfer, then close all connections."""
        self._app.is_ending = True
        for client in list(self._app.watching):
            client.go_away()
        if self._open_connections:
            self._all_closed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_LAST_REQUESTS_S):
                    await self._all_closed.wait()
        self._app.gateway.stop_waiting()
        self.pre_shutdown()  # closes idle connections
        await self.shutdown(_LAST_RESPONSES_S)

    def connection_made(self, handler: web.RequestHandler, transport: asyncio.Transport) -> None:
        """Count a connection.

        One too many takes the place of one without a valid request, or gets a 503 and is closed.
        """
        super().connection_made(handler, transport)
        self._open_connections += 1
        is_full = self._open_connections > self._app.connections_max
        if is_full and not self._app.callers.make_room():
            transport.write(problem_response(Problem(TOO_MANY_CONNECTIONS)).parting_bytes())
            transport.close()
        self._app.callers.newcomers[handler] = None

    def connection_lost(
        self, handler: web.RequestHandler, exc: BaseException | None = None
    ) -> None:
        """Forget a closed connection."""
        super().connection_lost(handler, exc)
        self._app.callers.newcomers.pop(handler, None)
        self._open_connections -= 1
        if not self._open_connections:
            self._all_closed.set()
