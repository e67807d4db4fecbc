"""Chooses the forward proxy for an outgoing request, as curl does.

aiohttp's `trust_env` would do that too, but it also adds credentials from `~/.netrc`.
"""

from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass


def forward_proxy(url: str) -> str | None:
    """Return `https_proxy` or `http_proxy`, by the URL's scheme, unless `no_proxy` names its host.

    The result may contain a password. Its scheme defaults to http.
    """
    parts = urlsplit(url)
    proxy = getproxies().get(parts.scheme)
    hosts = parts.netloc.rpartition("@")[2], parts.hostname or ""  # with its port, and without
    if not proxy or any(map(proxy_bypass, hosts)):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"
