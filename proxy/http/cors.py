"""Cross-origin resource sharing (https://fetch.spec.whatwg.org/#http-cors-protocol).

Pages on an allowed origin send a token with each request. No response has
`Access-Control-Allow-Credentials`, so browsers never let them use the console's cookie.
"""

from collections.abc import Collection
from typing import Final

from aiohttp import hdrs, web

from proxy.http.whole_response import WholeResponse
from proxy.problems import ORIGIN_NOT_ALLOWED, Problem

_VARY: Final = (("Vary", "Origin"),)
"""Also on responses to requests without `Origin`, or a cache could reuse them for one with it."""

# Without credentials, `*` stands for every header except `Authorization`.
_EXPOSED: Final = ("Access-Control-Expose-Headers", "*")
_PREFLIGHT: Final = (
    ("Access-Control-Allow-Methods", "*"),
    ("Access-Control-Allow-Headers", "Authorization, *"),
    ("Access-Control-Max-Age", "7200"),  # the longest that Chromium honours
)


def cors_headers(request: web.BaseRequest, origins: Collection[str]) -> tuple[tuple[str, str], ...]:
    """Return the headers that let a page on one of `origins` read the response to a request."""
    origin = request.headers.get(hdrs.ORIGIN, "")
    if origin not in origins:
        return _VARY
    return (*_VARY, ("Access-Control-Allow-Origin", origin), _EXPOSED)


def is_preflight(request: web.BaseRequest) -> bool:
    """Return whether a browser is asking for permission to send a cross-origin request."""
    return (
        request.method == hdrs.METH_OPTIONS
        and hdrs.ACCESS_CONTROL_REQUEST_METHOD in request.headers
    )


def preflight_response(request: web.BaseRequest, origins: Collection[str]) -> WholeResponse:
    """Permit any request from one of `origins`, so that its page can read errors such as 404 too.

    Raise Problem for another origin.
    """
    if request.headers.get(hdrs.ORIGIN) not in origins:
        raise Problem(ORIGIN_NOT_ALLOWED)
    return WholeResponse(200, "text/plain", b"", _PREFLIGHT)
