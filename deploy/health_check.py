"""The default image's health check: exit with 0 if the wallet can process transfers, or else 1.

To stay cheap, it imports nothing of the wallet. `docker inspect` shows what it prints.
"""

import os
import ssl
import sys
from http import HTTPStatus
from http.client import HTTPConnection, HTTPSConnection


def connection() -> HTTPConnection:
    """Return a connection to the proxies of this container."""
    port = int(os.environ.get("EWALLET_HTTP_PORT") or os.environ.get("PORT") or 8080)
    if not os.environ.get("EWALLET_TLS_CERT"):
        return HTTPConnection("127.0.0.1", port, timeout=8)
    # The certificate is for the wallet's public name, and the request carries no secret.
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    return HTTPSConnection("127.0.0.1", port, timeout=8, context=unverified)


def main() -> int:
    """Print the response of /readyz, and return the exit status."""
    proxy = connection()
    try:
        proxy.request("GET", "/readyz")
        response = proxy.getresponse()
    except OSError as error:
        print(f"No proxy responds on port {proxy.port}: {error}")
        return 1
    print(response.read().decode())
    return 0 if response.status == HTTPStatus.OK else 1


if __name__ == "__main__":
    sys.exit(main())
