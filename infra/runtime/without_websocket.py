"""Keep nats-py from importing aiohttp. Import this module before nats-py.

nats-py needs aiohttp only for WebSocket connections to servers, which we never open. A service that
serves no HTTP starts a third faster without it.
"""

import sys

sys.modules["aiohttp"] = None  # type: ignore[assignment]  # an import then fails
