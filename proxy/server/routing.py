"""Routing: match a request to an endpoint, authorise it, and validate its parameters."""

from collections import defaultdict
from functools import cache, lru_cache, partial
from operator import itemgetter
from typing import Final
from urllib.parse import unquote

from aiohttp import HttpVersion11, hdrs, web
from msgspec import Struct

from proxy.access.hosts import is_allowed
from proxy.access.local_user import is_forwarded
from proxy.api.endpoints.endpoint import Endpoint
from proxy.api.endpoints.table import ENDPOINTS
from proxy.api.files import PAGES, read_files, serve_file, serve_root, serve_without_slash
from proxy.gateway.readers import CALLER
from proxy.http.app import App, Request
from proxy.http.connection import Connection
from proxy.http.cors import is_preflight, preflight_response
from proxy.problems import (
    HOST_NOT_ALLOWED,
    INVALID_REQUEST,
    MALFORMED_HTTP,
    METHOD_NOT_ALLOWED,
    NOT_FOUND,
    FieldProblem,
    Problem,
    local_user_only,
)
from proxy.requests.parameters import Pairs, split_query
from proxy.requests.validation import Values, validate

_HOST_CACHE_SIZE: Final = 64

_URL_BYTES_PER_TURN: Final = 128
"""Decoding this much of a URL may cost as much as the rest of a rejected request."""

_FOR_ANY_HOST: Final = frozenset({"/healthz", "/readyz", "/quorumz"})
"""Health checks may use any host name, because their responses reveal nothing sensitive."""

_FOR_ANY_USER: Final = _FOR_ANY_HOST | {"/metrics"}
"""Monitoring usually runs as a user of its own."""


class _Template:
    """A path such as `/wallet/accounts/{account_id}`, and its endpoints by method."""

    def __init__(self, path: str, methods: dict[str, Endpoint]) -> None:
        segments = [*enumerate(path.split("/"))]
        self.methods: Final = methods
        self.parameters: Final = [(at, each[1:-1]) for at, each in segments if each.startswith("{")]
        """The position and name of each parameter."""
        self.literals_of: Final = itemgetter(
            *(at for at, each in segments if not each.startswith("{"))
        )
        self.literals: Final = self.literals_of(path.split("/"))


class Routes:
    """The server's routing table."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._is_allowed = lru_cache(_HOST_CACHE_SIZE)(partial(is_allowed, names=app.hosts))
        self._routes: defaultdict[str, dict[str, Endpoint]] = defaultdict(dict)
        """Endpoints by path template and method."""
        files = read_files(app.arrow_limits).items()
        page = partial(Endpoint, "GET", ignores_query=True)
        pages = [page(path, partial(serve_file, file)) for path, file in files]
        redirects = [page(f"{path}/", partial(serve_without_slash, path)) for path in PAGES]
        for endpoint in (*ENDPOINTS, page("/", serve_root), *pages, *redirects):
            for method in ("GET", "HEAD") if endpoint.method == "GET" else (endpoint.method,):
                self._routes[endpoint.path][method] = endpoint
        self._templates = defaultdict[int, list[_Template]](list)
        """The routes by their number of path segments."""
        for path, methods in self._routes.items():
            self._templates[path.count("/") + 1].append(_Template(path, methods))

    async def dispatch(self, request: web.BaseRequest) -> web.StreamResponse:
        """Check a request, and call its endpoint. Raise Problem if the request is rejected.

        A request that is rejected here, or whose endpoint needs no credentials, first yields to the
        event loop. Anyone can send such requests, and a flood of them must not starve payments.
        """
        connection = request.protocol
        anonymous = self._app.callers.anonymous
        assert isinstance(connection, Connection)
        connection.begin(request)
        try:
            endpoint, checked = await self._check(request, connection)
        except Problem as problem:
            connection.close_if_expired()
            connection.sample(request, is_trusted=self._app.authenticator.is_off)
            for _ in range(1 + len(request.raw_path) // _URL_BYTES_PER_TURN):
                await anonymous.yield_to_others()
            # A CORS preflight always ends up here, because no endpoint has the method OPTIONS. A
            # malformed preflight still gets its error, which closes the connection.
            if is_preflight(request) and problem.kind is not MALFORMED_HTTP:
                return preflight_response(request, self._app.origins)
            raise
        if endpoint.scope is None:
            connection.close_if_expired()
            await anonymous.yield_to_others()
        elif self._app.needs_clock:
            await self._app.learn_clock()
        if endpoint.is_websocket or checked.quota is anonymous:  # neither counts as in flight
            return await endpoint.handler(self._app, checked)
        await checked.quota.acquire_request()
        try:
            return await endpoint.handler(self._app, checked)
        finally:
            checked.quota.requests.release()

    async def _check(
        self, request: web.BaseRequest, connection: Connection
    ) -> tuple[Endpoint, Request]:
        """Return the matching endpoint, and the request with its identity and parameters.

        Raise Problem if no endpoint matches, if the request is unauthorised or invalid, or if it is
        a write to a rehearsal.
        """
        app = self._app
        _check_framing(request)
        needs_host = app.authenticator.is_off and request.raw_path not in _FOR_ANY_HOST
        if needs_host and not self._is_allowed(request.headers.get(hdrs.HOST, "")):
            raise Problem(HOST_NOT_ALLOWED)
        if app.local_user is not None:
            is_stranger = is_forwarded(request) or not connection.is_from(app.local_user)
            if is_stranger and request.raw_path.partition("?")[0] not in _FOR_ANY_USER:
                raise local_user_only(is_forwarded=is_forwarded(request))
        methods, pairs = self._find(request)
        if request.method not in methods:
            raise Problem(METHOD_NOT_ALLOWED, headers=[("Allow", ", ".join(sorted(methods)))])
        endpoint = methods[request.method]
        connection.route = endpoint.path
        # This comes first, because a token would get `restore_unfinished`, which clients retry.
        if app.authenticator.restore.is_rehearsal and endpoint.is_write:
            await app.authenticator.restore.check_kept()
        identity = await app.authenticator.authorize(request, endpoint.scope, endpoint.other_scope)
        CALLER.set(identity.name)
        is_trusted = endpoint.scope is not None or app.authenticator.is_off
        timing = connection.sample(request, is_trusted=is_trusted) if app.tracer else None
        quota = app.callers.anonymous if endpoint.scope is None else connection.admit(identity)
        values, errors = (
            validate(endpoint.parameters, pairs) if pairs else _defaults(endpoint.parameters)
        )
        if errors and not endpoint.ignores_query:
            raise Problem(INVALID_REQUEST, errors=errors)
        return endpoint, Request(request, values, identity, quota, timing)

    def _find(self, request: web.BaseRequest) -> tuple[dict[str, Endpoint], Pairs]:
        """Return a path's endpoints by method, and the parameters in the URL's path and query.

        Raise Problem if no route matches the path.
        """
        if (methods := self._routes.get(request.raw_path)) is not None:  # it has no parameters
            return methods, []
        url = request.rel_url
        segments = url.raw_path.split("/")
        for template in self._templates.get(len(segments), ()):
            if template.literals_of(segments) == template.literals:
                pairs: Pairs = [(name, unquote(segments[at])) for at, name in template.parameters]
                query = url.raw_query_string
                return template.methods, pairs + split_query(query) if query else pairs
        raise Problem(NOT_FOUND)


def _check_framing(request: web.BaseRequest) -> None:
    """Raise Problem if an intermediary could disagree about the host, path, caller or length.

    This prevents request smuggling. aiohttp rejects most ambiguous requests, but accepts
    `Transfer-Encoding: gzip, chunked`, an empty coding and, contrary to RFC 9112 section 6.1, a
    coding in HTTP/1.0. A load balancer may frame those differently, so that one of the two treats
    part of the body as another request.
    """
    if request.method == hdrs.METH_CONNECT:  # aiohttp would parse its body as the next request
        raise Problem(MALFORMED_HTTP, "CONNECT is not supported. Send requests directly.")
    if len(request.headers.getall(hdrs.AUTHORIZATION, ())) > 1:
        raise Problem(MALFORMED_HTTP, "The request has several Authorization headers. Send one.")
    if not request.raw_path.startswith("/"):
        raise Problem(MALFORMED_HTTP, "The request line must have a path, such as /docs.")
    coding = request.headers.get(hdrs.TRANSFER_ENCODING)
    if coding is not None and (coding.lower() != "chunked" or request.version != HttpVersion11):
        raise Problem(MALFORMED_HTTP, "Transfer-Encoding must be chunked, and needs HTTP/1.1.")


@cache
def _defaults(schema: type[Struct]) -> tuple[Values, list[FieldProblem]]:
    """Return the validation result for a request without parameters, the common case."""
    return validate(schema, [])
