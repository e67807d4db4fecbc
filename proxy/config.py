"""Settings of the proxy."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from contracts.coordination import Coordination
from infra.runtime.process import FatalError
from infra.runtime.settings import (
    ServiceSettings,
    is_loopback,
    matching,
    number,
    one_of,
    read_settings,
    setting,
    settings_of,
    switch,
    texts,
)
from proxy.requests.fields import CHOICES_DEFAULT, COORDINATIONS

_HOST_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*")


def _protocol(text: str) -> Coordination:
    return COORDINATIONS[one_of(*COORDINATIONS)(text)]


def _protocols(text: str) -> frozenset[Coordination]:
    expected = f"the ways that clients may choose, out of {', '.join(COORDINATIONS)}"
    names = texts(expected, COORDINATIONS.get)(text)
    return frozenset(COORDINATIONS[name] for name in names)


def _key_place(text: str) -> str:
    if "://" in text and not text.startswith("https://"):
        raise ValueError("be a file or begin with https://, which can't be forged")
    return text


@dataclass(frozen=True, kw_only=True)
class TokenSettings:
    """The tokens that a proxy accepts."""

    issuer: str = setting(
        "EWALLET_JWT_ISSUER",
        "Issuer (`iss`) of the tokens that clients may use as well.",
        matching(r"[!\x22$-~]{1,128}"),
    )
    audiences: tuple[str, ...] = setting(
        "EWALLET_JWT_AUDIENCE",
        "Audience that these tokens must have, or several separated by commas.",
        texts("the accepted audiences", bool),
    )
    audience_claim: str = setting(
        "EWALLET_JWT_AUDIENCE_CLAIM",
        "Claim that holds the audience: aud, or client_id for access tokens without one (Cognito).",
        one_of("aud", "client_id"),
        default="aud",
    )
    scope_claims: tuple[str, ...] = setting(
        "EWALLET_JWT_SCOPE_CLAIMS",
        "Claims with scopes, as a string or an array: scp,roles (the string `scope` if unset).",
        texts("names of claims, such as scp,roles", re.compile(r"\S+").fullmatch),
        default=(),
    )
    scope_prefix: str = setting(
        "EWALLET_JWT_SCOPE_PREFIX",
        "Prefix of the wallet's scopes in tokens, such as wallet/. Scopes without it are ignored.",
        matching(r"\S+"),
        default="",
    )
    keys: str = setting(
        "EWALLET_JWT_KEYS", "File or https address of the issuer's public keys (JWKS).", _key_place
    )


@dataclass(frozen=True, kw_only=True)
class ProxySettings(ServiceSettings):
    """Settings of a proxy process."""

    host: str = setting("EWALLET_HTTP_HOST", "Address to listen on.", default="127.0.0.1")
    port: int = setting("EWALLET_HTTP_PORT", "Port to listen on.", number(1, 65_535), default=8080)
    coordination: Coordination = setting(
        "EWALLET_COORDINATION",
        "How transfers between partitions are coordinated.",
        _protocol,
        default=Coordination.CHOREOGRAPHY,
    )
    choices: frozenset[Coordination] = setting(
        "EWALLET_COORDINATION_CHOICES",
        "Ways that clients may choose for a transfer (all but 2pc if unset): choreography,tcc,…",
        _protocols,
        default=frozenset(CHOICES_DEFAULT),
    )
    hosts: tuple[str, ...] = setting(
        "EWALLET_HTTP_HOSTS",
        "Host names of the wallet, besides localhost and IP addresses: a.example,…",
        texts("host names without scheme or port, such as wallet.example", _HOST_NAME.fullmatch),
        default=(),
    )
    idle_timeout_s: int = setting(
        "EWALLET_HTTP_IDLE_S",
        "Seconds until an idle connection is closed. Load balancers need less.",
        number(1, 86_400),
        default=75,
    )
    """Load balancers commonly reuse a connection for 60 s. The proxy waits longer, so that it never
    closes a connection on which a request is on its way."""
    is_insecure: bool = setting(
        "EWALLET_INSECURE",
        "1: listen on an address that other machines reach, without authentication.",
        switch,
        default=False,
    )
    requests_per_s: int = setting(
        "EWALLET_RATE",
        "Requests a second that each caller may send to one proxy process (no limit if unset).",
        number(1, 1_000_000),
        default=0,
    )
    tls_cert: str | None = setting(
        "EWALLET_TLS_CERT",
        "PEM file with the certificate of HTTPS and its chain; read again when replaced.",
        default=None,
    )
    tls_key: str | None = setting(
        "EWALLET_TLS_KEY",
        "PEM file with the key of the certificate, without a password.",
        default=None,
    )
    tokens: TokenSettings | None = None
    """None if clients can only use API keys."""


def read_proxy_settings(environment: Mapping[str, str]) -> ProxySettings:
    """Read the settings. Raise Unfit with a sentence that names a wrong variable."""
    settings = read_settings(ProxySettings, environment)
    settings = replace(settings, choices=settings.choices | {settings.coordination})
    has_tokens = any(environment.get(each.variable) for _, each in settings_of(TokenSettings))
    if settings.has_authentication:
        tokens = read_settings(TokenSettings, environment) if has_tokens else None
        return replace(settings, tokens=tokens)
    if has_tokens:
        raise FatalError(
            "EWALLET_JWT_ISSUER is set, but authentication is off. Set EWALLET_AUTH=1 too."
        )
    if not is_loopback(settings.host) and not settings.is_insecure:
        raise FatalError(
            f"EWALLET_HTTP_HOST={settings.host} is reachable from other machines, and every client "
            "could move money. Set EWALLET_AUTH=1 for all proxies and writers, or use 127.0.0.1. "
            "EWALLET_INSECURE=1 allows it if a firewall or gateway protects the port."
        )
    return settings
