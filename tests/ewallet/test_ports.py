"""The addresses and ports on which the wallet may listen."""

import socket

import pytest

from ewallet.host.ports import free_loopback_ports, http_url, reserve_http_port
from infra.runtime.process import FatalError
from tests.support.platforms import needs_linux


def test_busy_port_is_rejected_even_when_its_owner_would_share_it() -> None:
    """Another wallet's proxies listen with SO_REUSEPORT, and must not get our requests."""
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        other.bind(("127.0.0.1", 0))
        other.listen(1)
        port = other.getsockname()[1]
        with pytest.raises(FatalError, match=f"Port {port} .* in use"):
            reserve_http_port("127.0.0.1", port)
    assert reserve_http_port("127.0.0.1", port) == port


def test_two_wallets_that_start_together_do_not_share_a_port() -> None:
    (port,) = free_loopback_ports(1)
    reserve_http_port("127.0.0.1", port)
    with pytest.raises(FatalError, match=f"Port {port} .* in use"):
        reserve_http_port("127.0.0.1", port)


def test_port_zero_takes_a_free_one() -> None:
    assert reserve_http_port("127.0.0.1", 0) > 0


@needs_linux("port reservations")
def test_a_port_that_was_taken_is_kept_for_proxies() -> None:
    port = reserve_http_port("127.0.0.1", 0)
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))
    with socket.socket() as proxy:
        proxy.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        proxy.bind(("127.0.0.1", port))
        proxy.listen()


@needs_linux("port reservations")
def test_loopback_ports_differ_and_are_kept_for_their_servers() -> None:
    ports = free_loopback_ports(8)
    assert len(set(ports)) == 8
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", ports[0]))
    with socket.create_server(("127.0.0.1", ports[0])):  # with SO_REUSEADDR, as nats-server
        pass


def test_url_of_an_ipv6_address_has_brackets() -> None:
    assert http_url("::1", 80) == "http://[::1]:80"
    assert http_url("127.0.0.1", 80) == "http://127.0.0.1:80"
