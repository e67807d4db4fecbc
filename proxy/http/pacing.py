"""Bounds the parsing that a connection gets in one iteration of the event loop.

aiohttp parses a whole read at once, before any quota sees it. A read may have 40,000 tiny chunks or
WebSocket frames, which would stall every other caller. So a read is parsed in slices that each cost
about as much as an ordinary request. Meanwhile the socket is not read, and TCP slows the sender.
"""

import asyncio
from abc import abstractmethod
from typing import Any, Final

from aiohttp import StreamReader, web
from aiohttp.http import RawRequestMessage

from proxy.http.bodies import declared_length

SLICE_BYTES: Final = 1_024
"""A slice of any content. It has at most 170 chunks or masked frames."""

_SLICE_LINES: Final = 64
"""HTTP costs mostly by the line, so a slice grows to this many lines, up to the sizes below."""
_HEAD_SLICE_BYTES_MAX: Final = 4 * 1_024
_BODY_SLICE_BYTES_MAX: Final = 64 * 1_024


class PacedHandler(web.RequestHandler):
    """aiohttp's protocol, fed one slice at a time."""

    __slots__ = (
        "_incoming_body",
        "_incoming_length",
        "_is_transport_paused",
        "_rest_task",
        "unparsed",
    )

    def __init__(self, server: web.Server, **options: Any) -> None:
        super().__init__(server, **options)
        self.unparsed = b""
        """The rest of the last read."""
        self._is_transport_paused = False
        self._rest_task: asyncio.Task[None] | None = None
        self._incoming_body: StreamReader | None = None
        """The latest body that did not arrive with its head."""
        self._incoming_length = 0
        """That body's Content-Length; 0 if it is chunked, or no handler wants it."""

    @abstractmethod
    async def await_turn(self) -> None:
        """Wait until the next slice may be parsed, at least for an iteration of the loop."""

    @abstractmethod
    def count_backlog(self) -> None:
        """Account for the memory that the connection holds after a slice."""

    def data_received(self, data: bytes) -> None:
        """Parse the first slice of a read. aiohttp itself passes b"" to resume its parser."""
        if not data:
            self._parse(data)
        elif self.unparsed:  # keeps the order, should a transport deliver more after a pause
            self.unparsed += data
        elif self._is_in_paced_body():  # or small reads on many connections would need no turns
            self.unparsed = data
            self._pause_transport_reading()
            self._schedule_rest()
        elif len(data) <= SLICE_BYTES:
            self._parse(data)
        else:
            self.unparsed = data
            self._parse_slice()
            if self.unparsed:
                self._pause_transport_reading()
                self._schedule_rest()

    def discard_body(self) -> None:
        """Make the rest of the incoming body take turns, because no endpoint limits its size."""
        self._incoming_length = 0

    def connection_lost(self, exc: BaseException | None) -> None:
        """Discard what has not been parsed."""
        super().connection_lost(exc)
        self.unparsed = b""
        self._incoming_body = None

    def _pause_transport_reading(self) -> None:
        self._is_transport_paused = True
        super()._pause_transport_reading()

    def _resume_transport_reading(self) -> None:
        """Go on with the last read before the next one. aiohttp calls this once it has room."""
        if self.unparsed:
            self._schedule_rest()
        elif self._is_transport_paused:  # aiohttp also calls this twice for every small body
            self._is_transport_paused = False
            super()._resume_transport_reading()

    def _schedule_rest(self) -> None:
        if self._rest_task is None:
            self._rest_task = asyncio.create_task(self._parse_rest())

    async def _parse_rest(self) -> None:
        while self.unparsed and not self._is_full():
            await self.await_turn()
            if self.transport is None or self.transport.is_closing():
                return
            self._parse_slice()
            self.count_backlog()
        self._rest_task = None
        if not self._is_full():
            self._resume_transport_reading()

    def _is_full(self) -> bool:
        """Return whether aiohttp applies backpressure, because a handler has yet to catch up."""
        return self._reading_paused or self._buffer_paused

    def _parse_slice(self) -> None:
        if not self._declared_bytes_left():
            self._parse_unparsed(self._slice_size())
        # A body with a declared length is only copied, so it needs no turns.
        self._parse_unparsed(self._declared_bytes_left())

    def _declared_bytes_left(self) -> int:
        if self._incoming_body is None or self._payload_parser is not None:
            return 0
        return max(self._incoming_length - self._incoming_body.total_bytes, 0)

    def _is_in_paced_body(self) -> bool:
        """Return whether the next bytes belong to a body that is chunked or discarded."""
        body = self._incoming_body
        return body is not None and not self._incoming_length and not body.is_eof()

    def _slice_size(self) -> int:
        is_websocket = self._upgraded or self._payload_parser is not None
        if is_websocket:
            return SLICE_BYTES
        size_max = _BODY_SLICE_BYTES_MAX if self._is_in_paced_body() else _HEAD_SLICE_BYTES_MAX
        window = self.unparsed[:size_max]
        *lines, rest = window.split(b"\r\n", _SLICE_LINES)
        if len(lines) < _SLICE_LINES:
            return len(window)
        return len(window) - len(rest)

    def _parse_unparsed(self, size: int) -> None:
        if data := self.unparsed[:size]:
            self.unparsed = self.unparsed[size:]
            self._parse(data)

    def _parse(self, data: bytes) -> None:
        web.RequestHandler.data_received(self, data)  # cheaper than `super`, for every request
        if not self._messages:
            return
        message, body = self._messages[-1]
        if not body.is_eof() and isinstance(message, RawRequestMessage):
            self._incoming_body = body
            self._incoming_length = declared_length(message.headers)
