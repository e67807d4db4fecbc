"""Responses whose whole body is known: status line, headers and body leave in one write.

aiohttp's own Response builds and serialises a map of headers for every answer. That takes a fifth
of the proxy's time for a transfer, so this module joins prepared bytes instead.
"""

import asyncio
import time
from collections.abc import Iterable
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final
from wsgiref.handlers import format_date_time

import orjson
from aiohttp import HttpVersion10, web

from proxy.problems import Problem, document

JSON: Final = "application/json"
JSON_LINES: Final = "application/x-ndjson"
ARROW: Final = "application/vnd.apache.arrow.stream"
PROBLEM_JSON: Final = "application/problem+json"

SEND_TIMEOUT_S: float = 10.0
"""How long a client whose receive window is full may read nothing before it is cut off."""

_SMALL_BYTES: Final = 16 * 1_024
"""Answers up to this size are written without waiting until the client has read them."""

_PART_BYTES: Final = 64 * 1_024
"""Longer answers are written in parts of this size, each with `SEND_TIMEOUT_S` to be read."""

RETRIED: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
"""Statuses whose answers say when to retry."""

HeaderLines = Iterable[tuple[str, str]]


@lru_cache(64)
def _beginning(status: int, content_type: str, cache_control: str) -> bytes:
    return (
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n"
        f"Content-Type: {content_type}\r\n"
        f"Cache-Control: {cache_control}\r\n"
        "X-Content-Type-Options: nosniff\r\n"
    ).encode("ascii")


@lru_cache(1)  # it is made once a second
def _date_line(second: int) -> bytes:
    return f"Date: {format_date_time(second)}\r\n".encode("ascii")


class WholeResponse(web.StreamResponse):
    """An answer that is sent in one write.

    Date, Content-Length and Connection are added when it is sent, and HEAD gets no body. Header
    values must never hold a client's raw text. Caches must not store answers about money.
    """

    def __init__(
        self,
        status: int,
        content_type: str,
        body: bytes,
        headers: HeaderLines = (),
        cache_control: str = "no-store",
    ) -> None:
        super().__init__(status=status)
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers])
        self._head = _beginning(status, content_type, cache_control) + lines.encode("ascii")
        self._content = body
        self._reuses_connection = True

    @property
    def keep_alive(self) -> bool:
        """Whether the connection stays open after this response."""
        return self._reuses_connection

    def force_close(self) -> None:
        """Close the connection after this response."""
        self._reuses_connection = False

    def add_lines(self, lines: bytes) -> None:
        """Add header lines, each with its line end."""
        self._head += lines

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send the whole answer. A client that does not read it in time is cut off.

        If the request's body has not arrived in full, the connection closes after the answer.
        aiohttp then reads the rest only to let the client see this answer.
        """
        if not (request.keep_alive and request.content.is_eof()):
            self.force_close()
        connection = b""
        if not self._reuses_connection:
            connection = b"Connection: close\r\n"
        elif request.version == HttpVersion10:
            connection = b"Connection: keep-alive\r\n"
        head = self._head_bytes(connection)
        await _send(request, head if request.method == "HEAD" else head + self._content)

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing, because `prepare` has sent everything."""

    def parting_bytes(self) -> bytes:
        """Return the whole answer, for a connection that is closed at once."""
        return self._head_bytes(b"Connection: close\r\n") + self._content

    def _head_bytes(self, connection: bytes) -> bytes:
        length = b"Content-Length: %d\r\n\r\n" % len(self._content)
        return b"".join((self._head, _date_line(int(time.time())), connection, length))


async def _send(request: web.BaseRequest, data: bytes) -> None:
    """Write, and wait while much is unsent. Raise ConnectionError if the client does not read."""
    transport = request.transport
    if transport is None or transport.is_closing():
        raise ConnectionResetError("the client has gone")
    if len(data) <= _SMALL_BYTES and not transport.get_write_buffer_size():
        transport.write(data)
        return
    try:
        for start in range(0, len(data), _PART_BYTES):
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await request.writer.write(data[start : start + _PART_BYTES])
                await request.writer.drain()
    except TimeoutError:
        transport.abort()
        raise ConnectionResetError("the client does not read its answers") from None


def json_response(status: int, body: Any, headers: HeaderLines = ()) -> WholeResponse:
    """Answer with JSON."""
    return WholeResponse(status, JSON, orjson.dumps(body), headers)


def problem_response(problem: Problem) -> WholeResponse:
    """Answer with a problem document."""
    status, headers = problem.kind.status, [*problem.headers]
    if status in RETRIED:
        headers.append(("Retry-After", str(problem.retry_after_s)))
    if status == HTTPStatus.UNAUTHORIZED:
        headers.append(("WWW-Authenticate", "Bearer"))
    return WholeResponse(status, PROBLEM_JSON, orjson.dumps(document(problem)), headers)
