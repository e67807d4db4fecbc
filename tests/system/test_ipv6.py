"""A listener on all addresses serves both IPv6 and IPv4."""

import json
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from ewallet.cli.events.lag import Lag, serve_lag
from tests.support.ipv6 import needs_ipv6
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow, needs_ipv6]

HOSTS = ["::1", "127.0.0.1"]


def status_of(host: str, port: int | None, path: str) -> int:
    with closing(HTTPConnection(host, port, timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def test_the_api_serves_both_families_and_logs_plain_addresses(stack: Stack) -> None:
    stack.configure(EWALLET_HTTP_HOST="::", EWALLET_AUTH="1", EWALLET_LOG_FORMAT="json").start()
    port = urlsplit(stack.url).port
    assert [status_of(host, port, "/wallet/accounts") for host in HOSTS] == [401, 401]
    stack.stop()
    lines = map(json.loads, (stack.data / "logs" / "proxy-1.log").read_text().splitlines())
    assert [line["peer"] for line in lines if "peer" in line] == HOSTS


def test_the_metrics_of_webhooks_serve_both_families(unused_tcp_port: int) -> None:
    with serve_lag(Lag(0), "::", unused_tcp_port):
        assert [status_of(host, unused_tcp_port, "/metrics") for host in HOSTS] == [200, 200]
