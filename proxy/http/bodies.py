"""Read request bodies, enforcing size and time limits."""

import asyncio
from collections.abc import Mapping
from typing import Final

from aiohttp import HttpVersion11, hdrs, web

from contracts.limits import BODY_BYTES_MAX
from proxy.http.whole_response import JSON
from proxy.problems import (
    BODY_TIMEOUT,
    BODY_TOO_LARGE,
    MALFORMED_HTTP,
    UNSUPPORTED_CONTENT_ENCODING,
    UNSUPPORTED_MEDIA_TYPE,
    Problem,
)

_UTF8: Final = frozenset({"charset=utf-8", 'charset="utf-8"'})


async def read_body(
    request: web.BaseRequest,
    *,
    timeout_s: float,
    bytes_max: int = BODY_BYTES_MAX,
    content_type: str = JSON,
) -> bytes:
    """Return the body. Raise Problem for a bad type, encoding, size or framing, or on timeout."""
    if not is_declared(request, content_type):
        detail = f"The body has another type. Send it in UTF-8, with Content-Type: {content_type}."
        raise Problem(UNSUPPORTED_MEDIA_TYPE, "" if content_type == JSON else detail)
    if hdrs.CONTENT_ENCODING in request.headers:
        raise Problem(UNSUPPORTED_CONTENT_ENCODING)
    try:
        # Nearly every body arrives together with its headers and needs no timer.
        if request.content.is_eof():
            body = request.content.read_nowait()
        else:
            async with asyncio.timeout(timeout_s):
                body = await _rest_of_body(request, bytes_max)
    except TimeoutError:
        raise Problem(BODY_TIMEOUT) from None
    except web.RequestPayloadError:
        why = "The body's framing does not match its headers. Retry the request."
        raise Problem(MALFORMED_HTTP, why) from None
    if len(body) > bytes_max:
        raise Problem(BODY_TOO_LARGE)
    return body


async def _rest_of_body(request: web.BaseRequest, bytes_max: int) -> bytes:
    """Return the whole body, or a prefix longer than `bytes_max` if it is too large."""
    if declared_length(request.headers) > bytes_max:
        raise Problem(BODY_TOO_LARGE)
    await _send_continue(request)
    content = request.content
    body = bytearray()
    while not content.at_eof() and len(body) <= bytes_max:
        body += await content.readany()
    return bytes(body)


async def _send_continue(request: web.BaseRequest) -> None:
    """Send `100 Continue` if the client expects it."""
    expectation = request.headers.get(hdrs.EXPECT, "")
    if request.version == HttpVersion11 and expectation.lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # or aiohttp would think that the response has started


def declared_length(headers: Mapping[str, str]) -> int:
    """Return a parsed request's Content-Length in bytes, or 0 if it has none."""
    # The parser has checked the digits, but allows more leading zeros than `int` does.
    return int(headers.get(hdrs.CONTENT_LENGTH, "").lstrip("0") or 0)


def is_declared(request: web.BaseRequest, content_type: str) -> bool:
    """Return whether Content-Type is `content_type`, with no parameter but a UTF-8 charset."""
    declared = request.headers.get(hdrs.CONTENT_TYPE, "")
    if declared == content_type:
        return True
    kind, *parameters = (part.strip().lower() for part in declared.split(";"))
    return kind == content_type and all(part in _UTF8 for part in parameters if part)
