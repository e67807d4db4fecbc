"""The broker port over NATS JetStream.

nats-py imports aiohttp only for WebSocket connections to servers, which we never open. Hiding
aiohttp while nats-py is imported lets every program that uses no HTTP start a third faster.
"""

import sys
from importlib import import_module

if "aiohttp" not in sys.modules:
    sys.modules["aiohttp"] = None  # type: ignore[assignment]  # an import then fails
    try:
        import_module("nats")
    finally:
        del sys.modules["aiohttp"]
