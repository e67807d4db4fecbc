"""Proxy settings."""

import pytest

from infra.runtime.process import FatalError
from proxy.config import read_proxy_settings


def test_a_proxy_works_without_settings() -> None:
    """It takes the number of partitions from the wallet."""
    assert read_proxy_settings({}).port == 8_080


@pytest.mark.parametrize(
    ("text", "hosts"),
    [
        ("", ()),
        (" ", ()),
        (" wallet.example , Proxy_1", ("wallet.example", "Proxy_1")),
        ("10.0.0.1,wallet.example.", ("10.0.0.1", "wallet.example.")),
        ("a" * 63, ("a" * 63,)),
    ],
)
def test_hosts_are_comma_separated(text: str, hosts: tuple[str, ...]) -> None:
    settings = read_proxy_settings({"EWALLET_HTTP_HOSTS": text})
    assert settings.hosts == hosts


@pytest.mark.parametrize(
    "text",
    [
        "*",
        "*.example",
        "https://wallet.example",
        "wallet.example/",
        "wallet.example:8080",
        "wallet.example:99999",
        "a b",
        "wallet.example,,proxy-1",
        "wallet.example,",
        ",",
        ".",
        "..",
        ".wallet.example",
        "-",
        "-a.example",
    ],
)
def test_an_invalid_host_name_is_rejected(text: str) -> None:
    """It could never match a request's Host header. The error says what is expected."""
    with pytest.raises(
        FatalError, match=r"^EWALLET_HTTP_HOSTS must .* such as [^ ]+, .*, not '.*'\.$"
    ):
        read_proxy_settings({"EWALLET_HTTP_HOSTS": text})


def test_the_default_idle_timeout_exceeds_that_of_load_balancers() -> None:
    """Load balancers commonly keep idle connections for 60 s."""
    assert read_proxy_settings({}).idle_timeout_s == 75
    assert read_proxy_settings({"EWALLET_HTTP_IDLE_S": "5"}).idle_timeout_s == 5


@pytest.mark.parametrize("text", ["0", "-1", "1.5", "86401", "long"])
def test_an_impossible_idle_time_is_rejected(text: str) -> None:
    with pytest.raises(FatalError, match="EWALLET_HTTP_IDLE_S"):
        read_proxy_settings({"EWALLET_HTTP_IDLE_S": text})


@pytest.mark.parametrize("text", ["99999", "400001"])
def test_an_arrow_limit_outside_its_range_is_rejected(text: str) -> None:
    with pytest.raises(FatalError, match="EWALLET_ARROW_TRANSFERS"):
        read_proxy_settings({"EWALLET_ARROW_TRANSFERS": text})


TOKENS = {
    "EWALLET_AUTH": "1",
    "EWALLET_JWT_ISSUER": "https://issuer.example",
    "EWALLET_JWT_AUDIENCE": "wallet",
    "EWALLET_JWT_KEYS": "https://issuer.example/jwks.json",
}


@pytest.mark.parametrize(
    ("changed", "named"),
    [
        ({"EWALLET_JWT_ISSUER": ""}, "EWALLET_JWT_ISSUER"),
        ({"EWALLET_JWT_AUDIENCE": ""}, "EWALLET_JWT_AUDIENCE"),
        ({"EWALLET_JWT_KEYS": ""}, "EWALLET_JWT_KEYS"),
        ({"EWALLET_JWT_KEYS": "http://issuer.example/jwks.json"}, "EWALLET_JWT_KEYS"),
        ({"EWALLET_JWT_ISSUER": "a#b"}, "EWALLET_JWT_ISSUER"),
        ({"EWALLET_JWT_BACKENDS": "payroll billing"}, "EWALLET_JWT_BACKENDS"),
        ({"EWALLET_AUTH": "0"}, "EWALLET_AUTH=1"),
        ({"EWALLET_AUTH": "yes"}, "EWALLET_AUTH"),
    ],
)
def test_unsafe_or_incomplete_settings_of_tokens_are_rejected(
    changed: dict[str, str], named: str
) -> None:
    with pytest.raises(FatalError, match=named):
        read_proxy_settings(TOKENS | changed)


def test_the_subjects_of_backends_are_separated_by_commas() -> None:
    tokens = read_proxy_settings(TOKENS | {"EWALLET_JWT_BACKENDS": "payroll, a1@clients"}).tokens
    assert tokens is not None
    assert tokens.backends == ("payroll", "a1@clients")


def test_other_machines_reach_only_a_wallet_with_authentication() -> None:
    reachable = {"EWALLET_HTTP_HOST": "0.0.0.0"}  # noqa: S104 - nothing listens
    with pytest.raises(FatalError, match="EWALLET_AUTH=1"):
        read_proxy_settings(reachable)
    assert read_proxy_settings(reachable | {"EWALLET_AUTH": "1"}).has_authentication
    assert read_proxy_settings(reachable | {"EWALLET_INSECURE": "1"}).is_insecure
    for host in ("127.8.9.10", "localhost", "::1"):
        assert read_proxy_settings({"EWALLET_HTTP_HOST": host}).host == host
    with pytest.raises(FatalError, match="not known"):
        read_proxy_settings({"EWALLET_HTTP_HOST": "no such host"})


def test_only_a_proxy_with_tls_admits_fewer_connections() -> None:
    tls = {"EWALLET_TLS_CERT": "cert.pem", "EWALLET_TLS_KEY": "key.pem"}
    limit = {"EWALLET_TLS_CONNECTIONS": "1000"}
    assert read_proxy_settings(tls).connections_max == 4_096
    assert read_proxy_settings(tls | limit).connections_max == 1_000
    assert read_proxy_settings(limit).connections_max == 12_000
