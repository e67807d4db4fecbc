"""A wallet without authentication serves only its own user and root."""

import asyncio
import os
import socket
import sys
from contextlib import contextmanager

import pytest

from proxy.access.local_user import LocalUser, user_of
from tests.proxy.conftest import run_wallet

pytestmark = pytest.mark.server

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux names a socket's user")
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
STRANGER = 4_711
TRANSFER = (
    '{"from_account_id": "issuer", "to_account_id": "ann", "amount": "1.00", "currency": "USD",'
    ' "transaction_id": "t1"}'
)
PAYMENT = (
    "POST /wallet/transfer HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    f"Connection: close\r\nContent-Length: {len(TRANSFER)}\r\n\r\n{TRANSFER}"
).encode()


@pytest.fixture
async def wallet():
    async with run_wallet(local_user=LocalUser()) as wallet:
        await wallet.open("issuer", overdraft="5")
        await wallet.open("ann")
        yield wallet


async def balance(wallet):
    return (await wallet.get("/wallet/accounts/ann"))["body"]["balance"]


def strangers_socket(port):
    client = socket.socket()
    os.fchown(client.fileno(), STRANGER, -1)
    client.connect(("127.0.0.1", port))
    return client


async def strangers_response(wallet, request):
    reader, writer = await asyncio.open_connection(sock=strangers_socket(wallet.port))
    writer.write(request)
    response = await reader.read()
    writer.close()
    return response


@contextmanager
def connection(listening_host, host):
    """Yield a client's socket, and both addresses as the server sees them."""
    family = socket.AF_INET6 if ":" in listening_host else socket.AF_INET
    if family == socket.AF_INET6 and not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    is_dual = listening_host == "::"
    with (
        socket.create_server((listening_host, 0), family=family, dualstack_ipv6=is_dual) as port,
        socket.create_connection((host, port.getsockname()[1])) as client,
        port.accept()[0] as served,
    ):
        yield client, served.getpeername(), served.getsockname()


async def test_the_wallets_own_user_pays(wallet):
    assert (await wallet.exchange(PAYMENT)).startswith(b"HTTP/1.1 201")


@on_linux
@as_root
async def test_another_user_gets_only_health_checks_and_metrics(wallet):
    response = await strangers_response(wallet, PAYMENT)
    assert response.startswith(b"HTTP/1.1 403")
    assert b"local_user_only" in response
    assert b"serves only its own user and root." in response
    assert await balance(wallet) == "0.00"
    statuses = {"/healthz": 200, "/readyz": 200, "/metrics": 200, "/wallet/accounts/ann": 403}
    for path, status in statuses.items():
        request = f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        assert int((await strangers_response(wallet, request.encode())).split()[1]) == status


@pytest.mark.parametrize("header", ["Forwarded", "x-forwarded-for", "X-Real-IP", "Via"])
async def test_a_forwarded_request_is_rejected_even_from_the_own_user(wallet, header):
    forwarded = PAYMENT.replace(b"Host:", f"{header}: 192.0.2.7\r\nHost:".encode())
    response = await wallet.exchange(forwarded)
    assert response.startswith(b"HTTP/1.1 403")
    assert b"serves no forwarded request." in response
    assert await balance(wallet) == "0.00"
    assert (await wallet.client.get("/readyz", headers={header: "192.0.2.7"})).status == 200


async def test_the_kernel_is_asked_once_for_each_connection():
    asked = []

    class Counting(LocalUser):
        def owns(self, client, server):
            asked.append(client)
            return super().owns(client, server)

    async with run_wallet(local_user=Counting()) as wallet:
        for _ in range(5):
            assert (await wallet.get("/wallet/accounts/ann"))["status"] == 404
    assert len(asked) == 1


@on_linux
@pytest.mark.parametrize(
    ("listening_host", "host"), [("127.0.0.2", "127.0.0.2"), ("::1", "::1"), ("::", "127.0.0.1")]
)
def test_a_client_is_named_until_it_closes_its_socket(listening_host, host):
    """The kernel reports a closed socket as root's, so a stranger could send and then close."""
    with connection(listening_host, host) as (client, *addresses):
        client.shutdown(socket.SHUT_WR)
        assert user_of(*addresses) == os.geteuid()
        client.close()
        assert not LocalUser().owns(*addresses)


@on_linux
def test_a_vanished_client_is_not_mistaken_for_a_listener_on_its_port():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = listening.getsockname()
        assert not LocalUser().owns(address, ("127.0.0.1", 1))
    assert not LocalUser().owns(address, ("127.0.0.1", 1))
