"""Fixtures for the tests of subscriptions."""

from collections.abc import AsyncIterator

import pytest

from ewallet_client import AsyncWalletClient
from tests.client.scripted_server import Server, run_scripted_server


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    """A WebSocket server that follows a test's script."""
    async with run_scripted_server() as server:
        yield server


@pytest.fixture
async def client(server: Server) -> AsyncIterator[AsyncWalletClient]:
    """A client of that server."""
    async with AsyncWalletClient(server.url, timeout_s=10) as client:
        yield client
