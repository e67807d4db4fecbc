"""The ways in which clients come and go, most of them rudely. Each visit is a new caller."""

import asyncio
import json
import os
import socket
import ssl
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit
from uuid import uuid4

from tests.proxy.access.issuer import AUDIENCE, NAME, Issuer
from tests.support.certificates import make_certificate
from tests.system.embedded_stack import Stack

_TOKEN_S: Final = 3_600
"""Tokens outlive a run, so only the size of the proxy's cache limits what it keeps of them."""

_JSON: Final = "Content-Type: application/json"
_CHUNKED: Final = "Transfer-Encoding: chunked"
_UPGRADE: Final = (
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    f"Sec-WebSocket-Key: {'A' * 22}==",
)

# The first byte of a WebSocket frame:
_FIRST_FRAGMENT: Final = 0x01
_NEXT_FRAGMENT: Final = 0x00
_TEXT: Final = 0x81
_RESERVED: Final = 0x83
_CLOSE: Final = 0x88
_PING: Final = 0x89
_PONG: Final = 0x8A

_FLOOD_FRAMES: Final = 500


class Client(NamedTuple):
    """An open connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send(self, data: bytes, *, expect: int) -> None:
        """Send bytes, read up to the end of the next response's headers, and check its status."""
        self.writer.write(data)
        await self.reader.readuntil(b"HTTP/1.")
        head = await self.reader.readuntil(b"\r\n\r\n")
        assert int(head.split()[1]) == expect, head


class Visitors:
    """Starts a wallet with tokens, and connects to its proxy."""

    def __init__(self, stack: Stack, folder: Path, *, has_tls: bool, stay_s: float) -> None:
        """A client that abandons its connection does so after `stay_s`."""
        self.stay_s = stay_s
        self._issuer = Issuer(folder)
        self._tls: ssl.SSLContext | None = None
        if has_tls:
            pair = make_certificate(folder)
            stack.configure(EWALLET_TLS_CERT=str(pair.certificate), EWALLET_TLS_KEY=str(pair.key))
            self._tls = pair.trusting()
        stack.configure(
            EWALLET_AUTH="1",
            EWALLET_JWT_ISSUER=NAME,
            EWALLET_JWT_AUDIENCE=AUDIENCE,
            EWALLET_JWT_KEYS=str(self._issuer.jwks),
            EWALLET_RATE="1000",
        ).start()
        self._port = urlsplit(stack.url).port
        self._logs = stack.data / "logs"

    def check_log(self) -> None:
        """Check that the proxy has taken no visit for a bug."""
        (log,) = self._logs.glob("proxy*.log")
        _, found, traceback = log.read_text().partition("Traceback")
        assert not found, traceback[:5_000]

    async def open_accounts(self) -> None:
        """Open the accounts that the visits use."""
        body = b'{"currency": "USD", "overdraft_limit": "1000000"}'
        async with self.connected(stays=False) as client:
            for name in ("bank", "shop", "idle"):
                request = self.request(f"PUT /wallet/accounts/{name}", body=body, caller="bank")
                await client.send(request, expect=201)

    def request(self, target: str, *headers: str, body: bytes = b"", caller: str = "") -> bytes:
        """Return a request with a new token, by default of a new caller."""
        unique = uuid4().hex
        token = self._issuer.token(sub=caller or unique, jti=unique, exp=time.time() + _TOKEN_S)
        lines = [f"{target} HTTP/1.1", "Host: localhost", f"Authorization: Bearer {token}"]
        if body:
            lines += [_JSON, f"Content-Length: {len(body)}"]
        return "\r\n".join([*lines, *headers, "", ""]).encode() + body

    @asynccontextmanager
    async def connected(
        self, *, stays: bool = True, resets: bool = False, skips_tls: bool = False
    ) -> AsyncIterator[Client]:
        """Yield a connection. Then stay for a while, and close its socket without a goodbye."""
        tls = None if skips_tls else self._tls
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port, ssl=tls)
        try:
            if resets:
                at_once = struct.pack("ii", 1, 0)
                own = writer.get_extra_info("socket")
                own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, at_once)
            yield Client(reader, writer)
            if stays:
                await asyncio.sleep(self.stay_s)
        finally:
            writer.transport.abort()
            with suppress(OSError):
                await writer.wait_closed()

    @asynccontextmanager
    async def subscribed(self, *, resets: bool = False) -> AsyncIterator[Client]:
        """Yield a WebSocket that watches the payee, and has asked for an unknown account."""
        async with self.connected(resets=resets) as client:
            await client.send(self.request("GET /wallet/subscribe", *_UPGRADE), expect=101)
            message = {"op": "subscribe", "accounts": ["shop", uuid4().hex]}
            client.writer.write(_frame(_TEXT, json.dumps(message).encode()))
            await client.reader.readuntil(b'"balance"')
            yield client


def _frame(first_byte: int, payload: bytes = b"") -> bytes:
    """Return a client's frame of under 126 bytes, with a mask of zeros."""
    return bytes([first_byte, 0x80 | len(payload), 0, 0, 0, 0]) + payload


def _payment() -> bytes:
    leg = {"from_account_id": "bank", "to_account_id": "shop", "amount": "1", "currency": "USD"}
    return json.dumps(leg | {"transaction_id": uuid4().hex}).encode()


async def query(visitors: Visitors) -> None:
    async with visitors.connected() as client:
        await client.send(visitors.request("GET /wallet/accounts/shop"), expect=200)
        await client.send(visitors.request(f"GET /wallet/accounts/{uuid4().hex}"), expect=404)
        await client.send(visitors.request(f"GET /{uuid4().hex}"), expect=404)


async def invalid_token(visitors: Visitors) -> None:
    request = visitors.request("GET /wallet/accounts/shop")
    async with visitors.connected() as client:
        await client.send(request.replace(b"Bearer ", b"Bearer x"), expect=401)


async def chunked_payment(visitors: Visitors) -> None:
    head = visitors.request("POST /wallet/transfer", _JSON, _CHUNKED, caller="bank")
    chunks = b"".join(b"1\r\n%c\r\n" % each for each in _payment())
    async with visitors.connected() as client:
        await client.send(head + chunks + b"0\r\nTrailing: x\r\n\r\n", expect=201)


async def abandoned_payment(visitors: Visitors) -> None:
    request = visitors.request("POST /wallet/transfer", body=_payment(), caller="bank")
    async with visitors.connected(stays=False, resets=True) as client:
        client.writer.write(request)


async def abandoned_long_poll(visitors: Visitors) -> None:
    """Payments end a poll, so more polls are pipelined behind it."""
    request = visitors.request("GET /wallet/events?cursor=now&limit=1", "Prefer: wait=60")
    async with visitors.connected(resets=True) as client:
        await client.send(visitors.request("GET /healthz") + request * 20, expect=200)


async def abandoned_statement(visitors: Visitors) -> None:
    request = visitors.request("GET /wallet/accounts/idle/statement")
    async with visitors.connected(stays=False, resets=True) as client:
        await client.send(request * 2, expect=200)


async def unread_responses(visitors: Visitors) -> None:
    async with visitors.connected() as client:
        await client.send(visitors.request("GET /openapi.json") * 30, expect=200)


async def half_sent_headers(visitors: Visitors) -> None:
    async with visitors.connected() as client:
        client.writer.write(visitors.request("GET /wallet/accounts/shop")[:-10])


async def half_sent_body(visitors: Visitors) -> None:
    headers = _JSON, "Content-Length: 200000", "Expect: 100-continue"
    async with visitors.connected() as client:
        await client.send(visitors.request("POST /wallet/transfers", *headers), expect=100)
        client.writer.write(b" " * 100_000)


async def half_sent_unwanted_body(visitors: Visitors) -> None:
    async with visitors.connected(resets=True) as client:
        await client.send(visitors.request("POST /none", body=_payment())[:-10], expect=404)


async def malformed_chunk(visitors: Visitors) -> None:
    head = visitors.request("POST /wallet/transfer", _JSON, _CHUNKED, "Expect: 100-continue")
    async with visitors.connected() as client:
        await client.send(head, expect=100)
        client.writer.write(b"1\r\n{\r\nno size\r\n")


async def malformed_request(visitors: Visitors) -> None:
    async with visitors.connected() as client:
        await client.send(visitors.request("GET /healthz", "no colon"), expect=400)


async def oversized_header(visitors: Visitors) -> None:
    async with visitors.connected() as client:
        await client.send(visitors.request("GET /healthz", f"Long: {'x' * 20_000}"), expect=431)


async def failed_handshake(visitors: Visitors) -> None:
    async with visitors.connected(skips_tls=True) as client:
        client.writer.write(b"This is not TLS.\r\n\r\n")


async def abandoned_handshake(visitors: Visitors) -> None:
    async with visitors.connected(skips_tls=True) as client:
        client.writer.write(b"\x16\x03\x01")


async def corrupt_tls_record(visitors: Visitors) -> None:
    headers = _JSON, "Content-Length: 200", "Expect: 100-continue"
    async with visitors.connected() as client:
        await client.send(visitors.request("POST /wallet/transfer", *headers), expect=100)
        os.write(client.writer.get_extra_info("socket").fileno(), b"This is not TLS.")


async def tiny_record_flood(visitors: Visitors) -> None:
    async with visitors.connected(stays=False, resets=True) as client:
        await client.send(visitors.request("GET /healthz"), expect=200)
        for _ in range(_FLOOD_FRAMES):
            client.writer.write(b"\n")


async def polite_subscriber(visitors: Visitors) -> None:
    async with visitors.subscribed() as client:
        client.writer.write(_frame(_CLOSE))


async def vanishing_subscriber(visitors: Visitors) -> None:
    async with visitors.subscribed(resets=True):
        pass


async def malformed_frame(visitors: Visitors) -> None:
    async with visitors.subscribed() as client:
        client.writer.write(_frame(_RESERVED))


async def ping_flood(visitors: Visitors) -> None:
    async with visitors.subscribed() as client:
        client.writer.write((_frame(_PING) + _frame(_PONG)) * (_FLOOD_FRAMES // 2))


async def fragment_flood(visitors: Visitors) -> None:
    async with visitors.subscribed() as client:
        client.writer.write(_frame(_FIRST_FRAGMENT) + _frame(_NEXT_FRAGMENT) * _FLOOD_FRAMES)


Visit = Callable[[Visitors], Awaitable[None]]

VISITS: Final[tuple[Visit, ...]] = (
    query,
    invalid_token,
    chunked_payment,
    abandoned_payment,
    abandoned_long_poll,
    abandoned_statement,
    unread_responses,
    half_sent_headers,
    half_sent_body,
    half_sent_unwanted_body,
    malformed_chunk,
    malformed_request,
    oversized_header,
    failed_handshake,
    abandoned_handshake,
    corrupt_tls_record,
    tiny_record_flood,
    polite_subscriber,
    vanishing_subscriber,
    malformed_frame,
    ping_flood,
    fragment_flood,
)
