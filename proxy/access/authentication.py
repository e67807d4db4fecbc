"""Find out which client sent a request, and whether the client may make the call.

A client proves who it is with an API key or a token, in the header `Authorization` or in the cookie
of the console. Valid ones are remembered, so later requests cost one look-up. The list of API keys
is read again every two seconds, so that revoked keys no longer count.
"""

import asyncio
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from aiohttp import hdrs, web

from infra.broker.port import Broker, BrokerError
from proxy.access.hosts import is_own_page
from proxy.access.identity import ANYBODY, Identity, Scope
from proxy.access.keys import KEY_PREFIX, ApiKey, digest_of, read_keys
from proxy.problems import (
    INSUFFICIENT_SCOPE,
    ORIGIN_NOT_ALLOWED,
    UNAUTHENTICATED,
    FieldProblem,
    Problem,
)
from proxy.responses.overview import token_keys_problem

if TYPE_CHECKING:
    from proxy.access.tokens import Tokens

COOKIE: Final = "ewallet_session"
"""Holds the key or token with which a browser has signed in."""

REFRESH_S: Final = 2.0
"""Interval at which the list of keys is read."""

REMEMBERED_MAX: Final = 10_000

_CREDENTIAL: Final = re.compile(r"[A-Za-z0-9._~+/=-]+")
"""The form of a credential (RFC 6750, section 2.1). A valid one is also copied into a cookie, so a
line end in it would be dangerous."""


class Authenticator:
    """Authenticates clients. If it `is_off`, every client may make every call."""

    def __init__(self, *, is_off: bool = False, tokens: "Tokens | None" = None) -> None:
        self.is_off = is_off
        self._tokens = tokens
        self._by_digest: dict[str, Identity] = {}
        self._key_ids: frozenset[str] = frozenset()
        self._known: dict[str, Identity] = {}
        """Cache of verified credentials, oldest first: API keys, and digests of tokens."""

    async def authorize(self, request: web.BaseRequest, scope: Scope | None) -> Identity:
        """Return the client. Raise Problem if it is unknown or may not make the call."""
        if scope is None or self.is_off:
            return ANYBODY
        identity = await self.client_of(request)
        if scope in identity.scopes:
            return identity
        raise Problem(
            INSUFFICIENT_SCOPE,
            f"Your API key or token does not have the scope `{scope}`. Use another one.",
        )

    async def client_of(self, request: web.BaseRequest) -> Identity:
        """Return the client behind a request. Raise Problem if it is unknown."""
        return ANYBODY if self.is_off else await self.authenticate(_credential_of(request))

    async def authenticate(self, credential: str) -> Identity:
        """Return the client that has a key or token. Raise Problem if it is not valid."""
        if self.is_off:
            return ANYBODY
        # Tokens can be 16 KB long, so a full cache of them would take 160 MB.
        entry = credential if credential.startswith(KEY_PREFIX) else digest_of(credential)
        if entry not in self._known:
            identity = await self._verify(credential)
            if len(self._known) >= REMEMBERED_MAX:
                del self._known[next(iter(self._known))]
            self._known[entry] = identity
        return self._known[entry]

    async def _verify(self, credential: str) -> Identity:
        if _CREDENTIAL.fullmatch(credential) is None:
            raise Problem(UNAUTHENTICATED, _UNKNOWN_KEY)
        if self._tokens is not None and not credential.startswith(KEY_PREFIX):
            return await self._tokens.verify(credential)
        identity = self._by_digest.get(digest_of(credential))
        if identity is None or not self.is_current(identity):
            raise Problem(UNAUTHENTICATED, _UNKNOWN_KEY)
        return identity

    def is_current(self, identity: Identity) -> bool:
        """Return whether a client's key or token is still valid."""
        has_key = identity.key_id in self._key_ids or (
            self._tokens is not None and identity.key_id in self._tokens.keys
        )
        return has_key and identity.expires_at > time.time()

    def missing(self) -> list[FieldProblem]:
        """Return the health problems of token verification, for the status and `/readyz`."""
        tokens = self._tokens
        if tokens is None or tokens.load_error is None:
            return []
        return [token_keys_problem(tokens.load_error, has_keys=bool(tokens.keys))]

    def use_keys(self, keys: list[ApiKey]) -> None:
        """Replace the list of keys."""
        self._by_digest = {key.digest: key.identity for key in keys}
        self._key_ids = frozenset(key.key_id for key in keys)

    async def run(self, broker: Broker, on_change: Callable[[], None]) -> None:
        """Follow the lists of keys. Call `on_change` after clients may have lost their rights.

        While the broker is away, the keys that are known stay valid.
        """
        async with asyncio.TaskGroup() as works:
            if self._tokens is not None:
                works.create_task(self._tokens.run())
            works.create_task(self._follow_keys(broker, on_change))

    async def _follow_keys(self, broker: Broker, on_change: Callable[[], None]) -> None:
        while True:
            await asyncio.sleep(REFRESH_S)
            with suppress(BrokerError, TimeoutError):
                async with asyncio.timeout(REFRESH_S):
                    self.use_keys(await read_keys(broker))
            known = self._known.items()
            self._known = {text: each for text, each in known if self.is_current(each)}
            on_change()


_UNKNOWN_KEY: Final = (
    "This API key does not exist, was revoked, or has expired. Check that you copied it whole, or"
    " use another one: operators make them with `ewallet keys create`."
)


def _credential_of(request: web.BaseRequest) -> str:
    """Return the key or token in a request. Raise Problem if it has none."""
    scheme, _, credential = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
    if scheme.lower() == "bearer":
        return credential
    cookie = request.cookies.get(COOKIE)
    if scheme or cookie is None:
        raise Problem(UNAUTHENTICATED)
    # A foreign page can let the browser send this cookie, but can't read answers.
    is_reading = request.method in (hdrs.METH_GET, hdrs.METH_HEAD)
    if (not is_reading or hdrs.UPGRADE in request.headers) and not is_own_page(request):
        raise Problem(ORIGIN_NOT_ALLOWED, "Only the wallet's own pages may use its cookie.")
    return cookie
