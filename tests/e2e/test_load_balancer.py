"""The load balancer leaves a hung or cut-off proxy, but never its last one.

A real HAProxy runs deploy/entry.cfg in front of two servers whose checks the tests control.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final

import aiohttp
import pytest
from aiohttp import web

from ewallet.host.ports import free_loopback_ports
from tests.e2e.cluster import COMMAND_S_MAX
from tests.e2e.load_balancer import load_balancer

pytestmark = [pytest.mark.e2e, pytest.mark.server]

CHECKS: Final = ("/healthz", "/quorumz", "/readyz")
LASTING: Final = 6
"""So many unanswered checks of `/healthz` outlast the load balancer's timeouts."""


class Backend:
    """Stands in for a proxy. It responds with its name, and echoes a WebSocket's messages."""

    def __init__(self, name: str) -> None:
        self.name = name
        (self.port,) = free_loopback_ports(1)
        self.unanswered: tuple[str, ...] = ()
        self.failing: tuple[str, ...] = ()
        self._requests = Counter[str]()
        self._requested = asyncio.Event()
        self._runner = web.ServerRunner(
            web.Server(self._respond, handler_cancellation=True), shutdown_timeout=0.1
        )

    async def start(self) -> None:
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def await_checks(self, path: str, count: int) -> None:
        """Wait until the load balancer has the results of so many more checks."""
        goal = self._requests[path] + count + 1
        while self._requests[path] < goal:
            self._requested.clear()
            await self._requested.wait()

    async def _respond(self, request: web.BaseRequest) -> web.StreamResponse:
        self._requests[request.path] += 1
        self._requested.set()
        if request.path in self.unanswered:
            await asyncio.Event().wait()
        if request.path in self.failing:
            return web.Response(status=503)
        if request.path == "/pending":
            return web.Response(status=504, text=self.name, headers={"Location": "/outcome"})
        if request.path != "/echo":
            return web.Response(text=self.name)
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        await websocket.send_str(self.name)
        async for message in websocket:
            await websocket.send_str(message.data)
        return websocket


class Balanced:
    """Two backends, and an open connection through the load balancer to each."""

    def __init__(self, session: aiohttp.ClientSession, first: Backend, second: Backend) -> None:
        self.session = session
        self.first = first
        self.second = second
        self.connections: dict[str, aiohttp.ClientWebSocketResponse] = {}

    async def connect(self) -> None:
        while len(self.connections) < 2:
            with suppress(aiohttp.ClientError):  # it is still starting
                websocket = await self.session.ws_connect("/echo")
                name = await websocket.receive_str()
                if self.connections.setdefault(name, websocket) is not websocket:
                    await websocket.close()
            await asyncio.sleep(0.1)

    async def is_connected(self, backend: Backend) -> bool:
        websocket = self.connections[backend.name]
        with suppress(ConnectionError):
            await websocket.send_str("echo")
        return (await websocket.receive()).type is aiohttp.WSMsgType.TEXT

    async def await_cut(self, backend: Backend) -> None:
        assert (await self.connections[backend.name].receive()).type is not aiohttp.WSMsgType.TEXT

    async def responders(self) -> set[str]:
        """Send a few requests, and return their bodies."""
        bodies = set()
        for _ in range(4):
            async with self.session.get("/") as response:
                bodies.add(await response.text())
        return bodies


@pytest.fixture(params=[("proxy-1", "proxy-2"), ("proxy-2", "proxy-1")], ids=lambda names: names[0])
async def balanced(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Balanced]:
    """Run each test in both directions, because the configuration has each rule twice."""
    backends = [Backend(name) for name in request.param]
    async with AsyncExitStack() as undo:
        for backend in backends:
            await backend.start()
            undo.push_async_callback(backend.stop)
        port = undo.enter_context(
            load_balancer(tmp_path, {each.name: each.port for each in backends})
        )
        session = await undo.enter_async_context(aiohttp.ClientSession(f"http://127.0.0.1:{port}"))
        balanced = Balanced(session, *backends)
        async with asyncio.timeout(COMMAND_S_MAX):
            await balanced.connect()
        for websocket in balanced.connections.values():
            undo.push_async_callback(websocket.close)
        yield balanced


async def test_two_busy_proxies_keep_their_connections_and_get_requests(balanced: Balanced) -> None:
    balanced.first.unanswered = CHECKS
    balanced.second.unanswered = CHECKS
    await balanced.first.await_checks("/healthz", LASTING)
    assert await balanced.is_connected(balanced.first)
    assert await balanced.is_connected(balanced.second)
    assert await balanced.responders() <= {"proxy-1", "proxy-2"}


async def test_a_hung_proxy_is_removed_but_the_last_one_stays_however_busy(
    balanced: Balanced,
) -> None:
    balanced.first.unanswered = CHECKS
    await balanced.await_cut(balanced.first)
    balanced.second.unanswered = CHECKS
    await balanced.second.await_checks("/healthz", LASTING)
    assert await balanced.is_connected(balanced.second)
    assert await balanced.responders() == {balanced.second.name}


@pytest.mark.parametrize("check", CHECKS)
async def test_a_proxy_that_alone_fails_a_check_gets_no_requests_until_it_passes(
    balanced: Balanced, check: str
) -> None:
    balanced.first.failing = (check,)
    await balanced.first.await_checks(check, 2)
    assert await balanced.responders() == {balanced.second.name}
    balanced.first.failing = ()
    while balanced.first.name not in await balanced.responders():
        await balanced.first.await_checks(check, 1)


async def test_a_proxys_own_504_reaches_the_client_and_removes_no_proxy(balanced: Balanced) -> None:
    for _ in range(100):
        async with balanced.session.post("/pending") as response:
            assert (response.status, response.headers["Location"]) == (504, "/outcome")
            assert await response.text() in balanced.connections
    assert await balanced.is_connected(balanced.first)
    assert await balanced.is_connected(balanced.second)


async def test_a_cut_off_proxy_loses_its_connections(balanced: Balanced) -> None:
    balanced.first.failing = ("/quorumz",)
    await balanced.await_cut(balanced.first)
    assert await balanced.is_connected(balanced.second)
