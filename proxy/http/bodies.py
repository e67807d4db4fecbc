"""Read the body of a request, of limited size and in limited time."""

import asyncio
from typing import Final

from aiohttp import HttpVersion11, hdrs, web

from contracts.limits import BODY_BYTES_MAX
from proxy.http.responses import JSON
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
    """Return the body. Raise Problem for its type, encoding, size, speed or framing."""
    if not is_declared(request, content_type):
        raise Problem(UNSUPPORTED_MEDIA_TYPE)
    if hdrs.CONTENT_ENCODING in request.headers:
        raise Problem(UNSUPPORTED_CONTENT_ENCODING)
    try:
        # Nearly every body arrives together with its head and needs no timer.
        if request.content.is_eof():
            body = request.content.read_nowait()
        else:
            async with asyncio.timeout(timeout_s):
                body = await _rest_of_body(request, bytes_max)
    except TimeoutError:
        raise Problem(BODY_TIMEOUT) from None
    except web.RequestPayloadError:
        why = "The body does not end as its headers say. Send it again."
        raise Problem(MALFORMED_HTTP, why) from None
    if len(body) > bytes_max:
        raise Problem(BODY_TOO_LARGE)
    return body


async def _rest_of_body(request: web.BaseRequest, bytes_max: int) -> bytes:
    """Return the whole body, or the beginning of one that is too large."""
    if (request.content_length or 0) > bytes_max:
        raise Problem(BODY_TOO_LARGE)
    await _invite_body(request)
    content = request.content
    body = bytearray()
    while not content.at_eof() and len(body) <= bytes_max:
        body += await content.readany()
    return bytes(body)


async def _invite_body(request: web.BaseRequest) -> None:
    """Ask for the body if the client waits for that (`Expect: 100-continue`)."""
    expectation = request.headers.get(hdrs.EXPECT, "")
    if request.version == HttpVersion11 and expectation.lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # otherwise aiohttp would think that the answer has begun


def is_declared(request: web.BaseRequest, content_type: str) -> bool:
    """Return whether the client says that the body has this type, in UTF-8."""
    declared = request.headers.get(hdrs.CONTENT_TYPE, "")
    if declared == content_type:
        return True
    kind, *parameters = (part.strip().lower() for part in declared.split(";"))
    return kind == content_type and all(part in _UTF8 for part in parameters if part)
