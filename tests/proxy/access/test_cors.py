"""Pages on an allowed origin use the API with a token, and never with the console's cookie."""

from collections.abc import AsyncIterator

import aiohttp
import pytest

from infra.runtime.process import FatalError
from proxy.access.authentication import COOKIE, Authenticator
from proxy.access.identity import Scope
from proxy.config import read_proxy_settings
from tests.proxy.access.issuer import guarded_wallet, key_for
from tests.proxy.conftest import HttpWallet

pytestmark = pytest.mark.server

KEY, STORED = key_for("shop", *Scope)
APP = "https://app.example"
OTHERS = ["https://evil.example", "http://app.example", "https://app.example.evil.example", "null"]
BEARER = {"Authorization": f"Bearer {KEY}"}
SUBSCRIBE = "/wallet/subscribe"


@pytest.fixture
async def wallet() -> AsyncIterator[HttpWallet]:
    authenticator = Authenticator()
    authenticator.use_keys([STORED])
    async with guarded_wallet(authenticator, origins={APP}) as wallet:
        yield wallet


def cors_of(response: aiohttp.ClientResponse) -> dict[str, str]:
    assert response.headers["Vary"] == "Origin"
    prefix = "Access-Control-"
    headers = response.headers.items()
    return {name.removeprefix(prefix): value for name, value in headers if name.startswith(prefix)}


@pytest.mark.parametrize("path", ["/wallet/transfer", "/wallet/accounts/ann", "/nowhere"])
async def test_a_preflight_needs_an_allowed_origin_and_no_token(
    wallet: HttpWallet, path: str
) -> None:
    asking = {"Access-Control-Request-Method": "PUT"}
    async with wallet.client.options(path, headers=asking | {"Origin": APP}) as response:
        allowed = cors_of(response)
        assert (response.status, allowed["Allow-Origin"]) == (200, APP)
        assert "Authorization" in allowed["Allow-Headers"]
        assert "Allow-Credentials" not in allowed
    for origin in OTHERS:
        async with wallet.client.options(path, headers=asking | {"Origin": origin}) as response:
            assert ((await response.json())["code"], cors_of(response)) == (
                "origin_not_allowed",
                {},
            )


async def test_only_an_allowed_origin_may_read_responses_and_errors(wallet: HttpWallet) -> None:
    requests = [
        ("/wallet/accounts", BEARER, 200),
        ("/wallet/accounts", {}, 401),
        ("/wallet/accounts?limit=0", BEARER, 400),
        ("/nowhere", BEARER, 404),
    ]
    for path, headers, status in requests:
        async with wallet.client.get(path, headers=headers | {"Origin": APP}) as response:
            assert response.status == status
            assert cors_of(response) == {"Allow-Origin": APP, "Expose-Headers": "*"}
        for origin in ({}, *({"Origin": other} for other in OTHERS)):
            async with wallet.client.get(path, headers=headers | origin) as response:
                assert (response.status, cors_of(response)) == (status, {})
    assert (await wallet.exchange(b"not HTTP\r\n\r\n")).startswith(b"HTTP/1.1 400")


async def test_an_allowed_origin_cannot_use_the_cookie(wallet: HttpWallet) -> None:
    headers = {"Cookie": f"{COOKIE}={KEY}", "Origin": APP}
    assert (await wallet.get("/wallet/accounts", headers=headers))["status"] == 403
    with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
        await wallet.client.ws_connect(SUBSCRIBE, headers=headers)


async def test_a_websocket_presents_its_token_as_a_subprotocol(
    wallet: HttpWallet, caplog: pytest.LogCaptureFixture
) -> None:
    offered = [f"bearer.{KEY}", "ewallet"]
    async with wallet.client.ws_connect(SUBSCRIBE, protocols=offered, origin=APP) as websocket:
        assert websocket.protocol == "ewallet"
    rejected = [
        (offered, OTHERS[0], "403"),
        (["ewallet", f"bearer.{KEY[:-1]}"], APP, "401"),
        (["ewallet"], APP, "401"),
        ([f"bearer.{KEY}"], APP, "426"),
    ]
    for protocols, origin, status in rejected:
        with pytest.raises(aiohttp.WSServerHandshakeError, match=status):
            await wallet.client.ws_connect(SUBSCRIBE, protocols=protocols, origin=origin)
    assert KEY not in caplog.text


def test_origins_are_compared_as_browsers_send_them() -> None:
    text = "https://App.example:443, http://localhost:5173,http://[::1]:80,capacitor://localhost"
    assert read_proxy_settings({"EWALLET_HTTP_ORIGINS": text}).origins == {
        APP,
        "http://localhost:5173",
        "http://[::1]",
        "capacitor://localhost",
    }


@pytest.mark.parametrize(
    "text",
    [
        *("*", "null", "app.example", "https://*.example", "https://", "https://ä.example"),
        *(APP + end for end in ("/", "/shop", ",", ":", ":0", ":65536", " " + APP)),
    ],
)
def test_a_malformed_origin_is_rejected_at_startup(text: str) -> None:
    with pytest.raises(FatalError, match=r"^EWALLET_HTTP_ORIGINS must .* such as https://"):
        read_proxy_settings({"EWALLET_HTTP_ORIGINS": text})
