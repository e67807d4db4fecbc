"""The host names to which a proxy without authentication answers.

This protects against DNS rebinding. Every client that reaches such a proxy may do everything.
Browsers keep foreign web pages away, because a page may freely use only the host from which it was
loaded.

An attacker can evade that. The name of the page's host first leads to the attacker's server, and a
moment later to the proxy. Then only the header `Host` still shows the attacker's name. IP addresses
and `localhost` can't be redirected in this way, so they are always allowed.
"""

import re
from collections.abc import Collection
from ipaddress import ip_address
from typing import Final

from aiohttp import hdrs, web

_HOST: Final = re.compile(r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<name>[a-z0-9._-]+))(?::[0-9]*)?")


def is_own_page(request: web.BaseRequest) -> bool:
    """Return whether a browser sent the request for a page of the host that it calls."""
    host = request.headers.get(hdrs.HOST)
    own = (f"http://{host}", f"https://{host}")
    return bool(host) and request.headers.get(hdrs.ORIGIN) in own


def is_allowed(host: str, names: Collection[str]) -> bool:
    """Return whether a host is one of these names, `localhost` or an IP address, with any port.

    An empty one is allowed, because no browser sends it.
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
