"""An HTTP gateway in front of a wallet, which makes a client retry every write in every way."""

import json
import signal
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from enum import Enum, auto
from http import HTTPStatus
from typing import Final

from aiohttp import ClientSession, hdrs, web
from aiohttp.test_utils import RawTestServer

from tests.system.embedded_stack import Stack


class Fault(Enum):
    """What happens to an attempt."""

    WRITER_PAUSED = auto()
    """The wallet responds with 504 to the first transfer. That takes 15 s, so other writes get 202,
    for which the gateway adds `Prefer: wait=0`.
    """
    RESPONSE_LOST = auto()
    BAD_GATEWAY = auto()
    RATE_LIMITED = auto()
    KEY_EXPIRED = auto()


TRANSIENT: Final = (Fault.WRITER_PAUSED, Fault.RESPONSE_LOST, Fault.BAD_GATEWAY, Fault.RATE_LIMITED)
FORWARDED: Final = ("Authorization", "Content-Type", "Prefer")


class Gateway:
    """Meets the first attempts at each write with each fault in turn."""

    def __init__(self, wallet: Stack, session: ClientSession) -> None:
        self.url = ""
        self.transfer_statuses: set[int] = set()
        """The statuses with which the wallet has responded to transfers."""
        self._wallet = wallet
        self._session = session
        self._faults: tuple[Fault, ...] = TRANSIENT
        self._attempts: Counter[tuple[str, bytes]] = Counter()

    def start_over(self, *faults: Fault) -> None:
        """Forget all attempts, and meet the next ones with these faults."""
        self._faults = faults
        self._attempts.clear()

    async def handle(self, request: web.BaseRequest) -> web.Response:
        body = await request.read()
        fault = None if request.method == hdrs.METH_GET else self._next_fault(request.path, body)
        if fault is Fault.BAD_GATEWAY:
            return web.Response(status=502, text="<h1>Bad Gateway</h1>", content_type="text/html")
        if fault is Fault.RATE_LIMITED:
            return web.Response(status=429, headers={hdrs.RETRY_AFTER: "1"})
        if fault is Fault.KEY_EXPIRED:
            return web.json_response({"code": "unauthenticated"}, status=401)
        headers = {name: request.headers[name] for name in FORWARDED if name in request.headers}
        is_transfer = request.path == "/wallet/transfer"
        if fault is Fault.WRITER_PAUSED:
            if not is_transfer or HTTPStatus.GATEWAY_TIMEOUT in self.transfer_statuses:
                headers["Prefer"] = "wait=0"
            self._wallet.kill("writer", signal.SIGSTOP)
        try:
            async with self._session.request(
                request.method, request.rel_url, data=body or None, headers=headers
            ) as response:
                document = json.loads(await response.read())
        finally:
            self._wallet.kill("writer", signal.SIGCONT)
        if is_transfer:
            self.transfer_statuses.add(response.status)
        if fault is Fault.RESPONSE_LOST:
            assert request.transport is not None
            request.transport.abort()
        if request.path.startswith("/wallet/"):
            document["field_of_a_later_release"] = True
        return web.json_response(
            document, status=response.status, content_type=response.content_type
        )

    def _next_fault(self, path: str, body: bytes) -> Fault | None:
        earlier = self._attempts[path, body]
        self._attempts[path, body] += 1
        return self._faults[earlier] if earlier < len(self._faults) else None


@asynccontextmanager
async def run_gateway(wallet: Stack) -> AsyncIterator[Gateway]:
    """Run a gateway on a free loopback port."""
    async with ClientSession(wallet.url) as session:
        gateway = Gateway(wallet, session)
        async with RawTestServer(gateway.handle) as server:
            gateway.url = f"http://{server.host}:{server.port}"
            yield gateway
