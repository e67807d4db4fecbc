"""Find the call of a request by host, method and address, its client, and its parameters."""

from collections import defaultdict
from functools import cache, lru_cache, partial
from typing import Final
from urllib.parse import unquote

from aiohttp import HttpVersion11, hdrs, web
from msgspec import Struct

from proxy.access.hosts import is_allowed
from proxy.http.app import App, Request
from proxy.http.connection import Connection
from proxy.http.endpoints.endpoint import Endpoint
from proxy.http.endpoints.table import ENDPOINTS
from proxy.http.files import read_files, serve_file, serve_root
from proxy.problems import (
    HOST_NOT_ALLOWED,
    INVALID_REQUEST,
    MALFORMED_HTTP,
    METHOD_NOT_ALLOWED,
    NOT_FOUND,
    FieldProblem,
    Problem,
)
from proxy.requests.parameters import Pairs, split_query
from proxy.requests.validation import Values, validate

_HOSTS_REMEMBERED: Final = 64

_FOR_ANY_HOST: Final = frozenset({"/healthz", "/readyz"})
"""Health checks may use any host name, because the answers reveal nothing."""


class Routes:
    """All addresses of the server."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._is_allowed = lru_cache(_HOSTS_REMEMBERED)(partial(is_allowed, names=app.hosts))
        self._addresses: defaultdict[str, dict[str, Endpoint]] = defaultdict(dict)
        """The calls of each address by method. Some addresses have parameters in them."""
        files = read_files().items()
        pages = [Endpoint("GET", path, partial(serve_file, file)) for path, file in files]
        for call in (*ENDPOINTS, Endpoint("GET", "/", serve_root), *pages):
            for method in ("GET", "HEAD") if call.method == "GET" else (call.method,):
                self._addresses[call.path][method] = call

    async def dispatch(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer a request. Raise Problem if it is rejected.

        Requests without a known client, and rejected ones, let others go first.
        """
        connection, anonymous = request.protocol, self._app.callers.anonymous
        assert isinstance(connection, Connection)
        connection.begin(request)
        try:
            call, checked = await self._check(request, connection)
        except Problem:
            await anonymous.wait_for_turn()
            raise
        if call.scope is None:
            await anonymous.wait_for_turn()
        if call.is_websocket:
            return await call.handler(self._app, checked)
        await checked.quota.acquire_request()
        try:
            return await call.handler(self._app, checked)
        finally:
            checked.quota.requests.release()

    async def _check(
        self, request: web.BaseRequest, connection: Connection
    ) -> tuple[Endpoint, Request]:
        """Return the call of a request, and the request with its client and parameters.

        Raise Problem if it has no call, or if its client may not make it.
        """
        app = self._app
        _check_form(request)
        needs_host = app.authenticator.is_off and request.raw_path not in _FOR_ANY_HOST
        if needs_host and not self._is_allowed(request.headers.get(hdrs.HOST, "")):
            raise Problem(HOST_NOT_ALLOWED)
        methods, given = self._find(request)
        if request.method not in methods:
            raise Problem(METHOD_NOT_ALLOWED, headers=[("Allow", ", ".join(sorted(methods)))])
        call = methods[request.method]
        identity = await app.authenticator.authorize(request, call.scope)
        quota = app.callers.anonymous if call.scope is None else connection.admit(identity.name)
        values, errors = validate(call.parameters, given) if given else _defaults(call.parameters)
        if errors:
            raise Problem(INVALID_REQUEST, errors=errors)
        return call, Request(request, values, identity, quota)

    def _find(self, request: web.BaseRequest) -> tuple[dict[str, Endpoint], Pairs]:
        """Return the methods of an address, and all parameters in it. Raise Problem."""
        if request.raw_path in self._addresses:  # as in nearly every request
            return self._addresses[request.raw_path], []
        path, query = request.rel_url.raw_path, split_query(request.rel_url.raw_query_string)
        for template, methods in self._addresses.items():
            given = _match(template, path)
            if given is not None:
                return methods, given + query
        raise Problem(NOT_FOUND)


def _check_form(request: web.BaseRequest) -> None:
    """Raise Problem unless all servers on the way agree on the host, the path and the end.

    aiohttp rejects most doubtful requests. But it accepts `Transfer-Encoding: gzip, chunked`, an
    empty coding and, against RFC 9112 section 6.1, HTTP/1.0. A load balancer may find another end
    there. Then one of the two takes a part of the body for a request.
    """
    if not request.raw_path.startswith("/"):
        raise Problem(MALFORMED_HTTP, "The request line must have a path, such as /docs.")
    coding = request.headers.get(hdrs.TRANSFER_ENCODING)
    if coding is not None and (coding.lower() != "chunked" or request.version != HttpVersion11):
        raise Problem(MALFORMED_HTTP, "Transfer-Encoding must be chunked, and needs HTTP/1.1.")


@cache
def _defaults(form: type[Struct]) -> tuple[Values, list[FieldProblem]]:
    """Return the values and errors of a request without parameters, as most are."""
    return validate(form, [])


def _match(template: str, path: str) -> Pairs | None:
    """Return the parameters in an address, or None if it does not fit the template."""
    expected, segments = template.split("/"), path.split("/")
    if len(expected) != len(segments):
        return None
    found: Pairs = []
    for name, segment in zip(expected, segments, strict=True):
        if name.startswith("{"):
            found.append((name[1:-1], unquote(segment)))
        elif name != segment:
            return None
    return found
