"""Host and Origin checks. The Host allowlist protects against DNS rebinding.

A proxy without authentication trusts every client that can reach it, and relies on the browser's
same-origin policy to keep other sites' pages out.

DNS rebinding evades that policy: the page's host name resolves first to the attacker's server and
then to the proxy, and only the `Host` header still reveals the attacker's name. IP addresses and
`localhost` can't be rebound, so they are always allowed.
"""

import re
from collections.abc import Collection
from ipaddress import ip_address
from typing import Final

from aiohttp import hdrs, web

_HOST: Final = re.compile(r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<name>[a-z0-9._-]+))(?::[0-9]*)?")

_QUOTED_LENGTH_MAX: Final = 100


def is_same_origin(request: web.BaseRequest) -> bool:
    """Return whether the request's Origin matches its Host."""
    host = request.headers.get(hdrs.HOST)
    own = (f"http://{host}", f"https://{host}")
    return bool(host) and request.headers.get(hdrs.ORIGIN) in own


def origin_mismatch(request: web.BaseRequest) -> str:
    """Say why a request is not `is_same_origin`, and what to do if it should be."""
    origin = request.headers.get(hdrs.ORIGIN)
    if origin is None:
        return "The request has no Origin header."
    host = request.headers.get(hdrs.HOST, "")
    return (
        f"The Origin {origin[:_QUOTED_LENGTH_MAX]!a} does not match the Host"
        f" {host[:_QUOTED_LENGTH_MAX]!a}. A reverse proxy must forward Host unchanged, with its"
        " port. In nginx: `proxy_set_header Host $http_host`."
    )


def is_allowed(host: str, names: Collection[str]) -> bool:
    """Return whether a Host value is in `names`, `localhost` or an IP address, on any port.

    An empty value is allowed, because no browser sends one.
    """
    if not host:
        return True
    found = _HOST.fullmatch(host.lower())
    if found is None:
        return False
    name = found["name"] or found["ipv6"]
    if name == "localhost" or name in map(str.lower, names):
        return True
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
