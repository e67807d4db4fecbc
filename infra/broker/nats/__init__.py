"""The broker's interface (`infra.broker.port`), implemented on NATS JetStream with nats-py.

    broker             the connection and its streams
    messages           publish-subscribe, request-reply and key-value access
    appends            tracks the appends that NATS has not acknowledged yet
    streams            the configuration of a wallet's streams
    transient_streams  the streams that may be recreated empty, such as the queues
    wire               adapts nats-py's client for speed, and for broken connections
    limits             timeouts and sizes

These modules read a stream in order and without gaps:

    ordered_consumer   the consumer that a service reads from
    buffer             its receive buffer, which detects gaps
    push_consumer      the consumers in the server that fill the buffer
    reader_consumers   lets writers create those for readers, which lack the permission

These deal with a cluster of servers:

    nearest            keeps a service on the nearest server that works
    monitoring         checks the servers through their monitoring endpoints
    stream_leaders     finds the streams that have no leader
    retrying_broker    lets the command line wait for the end of an election

The code below hides aiohttp while nats-py is imported. nats-py needs aiohttp only for WebSocket
connections to servers, which we never open. Without that import, every program that uses no HTTP
starts a third faster.
"""

import sys
from importlib import import_module

if "aiohttp" not in sys.modules:
    sys.modules["aiohttp"] = None  # type: ignore[assignment]  # an import then fails
    try:
        import_module("nats")
    finally:
        del sys.modules["aiohttp"]
