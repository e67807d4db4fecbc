"""Responses that clients don't read take a bounded amount of a proxy's memory."""

import asyncio
from contextlib import ExitStack, suppress
from typing import Any

import aiohttp
import pytest

from proxy.http import whole_response
from proxy.http.send_backlog import SendBacklog
from tests.proxy.world import DEADLINE_S


class Socket(asyncio.Transport):
    is_aborted = False

    def abort(self) -> None:
        self.is_aborted = True


def test_the_caller_with_the_most_unsent_bytes_loses_its_oldest_connections() -> None:
    backlog = SendBacklog(40)
    for _ in range(2):  # the second round finds all bytes released
        sockets = [Socket() for _ in range(6)]
        with ExitStack() as stack:
            for caller, socket in zip("baaaab", sockets, strict=True):
                stack.enter_context(backlog.sending(caller, socket, 10))
        assert [at for at, each in enumerate(sockets) if each.is_aborted] == [1, 2]


async def test_a_client_that_does_not_read_makes_room_for_one_that_does(
    open_wallet: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(whole_response, "SEND_TIMEOUT_S", 2 * DEADLINE_S)
    request = b"GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n"
    async with open_wallet(send_backlog=SendBacklog(1)) as wallet, asyncio.timeout(DEADLINE_S):
        _, stalled = await asyncio.open_connection(wallet.host, wallet.port, limit=1)
        while not stalled.is_closing():
            stalled.write(request * 10)
            with suppress(aiohttp.ClientError):  # this small a backlog may evict either
                await wallet.get("/openapi.json")
        assert (await wallet.get("/openapi.json"))["status"] == 200
