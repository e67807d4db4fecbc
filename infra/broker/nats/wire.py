"""nats-py's client, with secret subjects for answers, and without an error on a broken connection.

nats-py notices a broken connection by reading, a moment after it broke. Sending in between would
raise the event loop's own errors, which would end the process as a bug. Any message can be lost at
any time, and callers that must know wait for an answer.

This is the only module that uses private attributes of nats-py, which has no public hooks for the
transport, the reply subjects or the server's greeting: `_transport`, `_io_writer`, `_nuid`,
`_process_info` and `_current_server`. If a release renamed one, our override would silently stop
working, so `pyproject.toml` caps the version and a test checks each name.
"""

import asyncio
import secrets
import ssl
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import ParseResult

import nats.aio.client
import nats.errors
from nats.aio.transport import TcpTransport
from nats.nuid import NUID, TOTAL_LENGTH

from infra.broker.port import FatalBrokerError

_CLOSING_S: Final = 0.2
_CANCEL_AGAIN_S: Final = 0.1


class Wire(TcpTransport):
    """nats-py's transport. Writing to a broken connection does nothing."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]

    def __bool__(self) -> bool:
        """Return True, or nats-py would replace this transport before it is connected."""
        return True

    async def connect(self, uri: ParseResult, buffer_size: int, connect_timeout: int) -> None:
        """Connect. First end a connection that nats-py gave up before it was ready."""
        if self._io_writer is not None:
            self._io_writer.transport.abort()
        await super().connect(uri, buffer_size, connect_timeout)

    def write(self, payload: bytes) -> None:
        """Send the bytes, unless the connection is broken."""
        self.writelines([payload])

    def writelines(self, payload: Iterable[bytes]) -> None:
        """Send the bytes, unless the connection is broken."""
        if self._io_writer is not None and not self._io_writer.is_closing():
            self._io_writer.writelines(payload)

    async def drain(self) -> None:
        """Wait until the buffer has room."""
        if self._io_writer is not None:
            with suppress(OSError):  # as a ConnectionError, a timeout, or no route
                await self._io_writer.drain()

    async def connect_tls(
        self, uri: Any, ssl_context: ssl.SSLContext, buffer_size: int, connect_timeout: int
    ) -> None:
        """Encrypt the connection. nats-py would do it without flow control."""
        del buffer_size  # the reader has it already
        if self._io_writer is not None:
            await self._io_writer.start_tls(
                ssl_context,
                server_hostname=uri if isinstance(uri, str) else uri.hostname,
                ssl_handshake_timeout=connect_timeout,
            )

    async def wait_closed(self) -> None:
        """Wait for the end of the connection, and enforce it if the server is silent.

        With TLS that could take 30 s, or for ever after a failed handshake.
        """
        try:
            async with asyncio.timeout(_CLOSING_S):
                await super().wait_closed()  # type: ignore[no-untyped-call]
        except TimeoutError:
            if self._io_writer is not None:
                self._io_writer.transport.abort()


class _Secret(NUID):
    """Makes the last part of the subject on which an answer is awaited.

    nats-py counts up instead. A reader learns such a subject from each question to it. So with a
    reader's password, an attacker could answer before NATS when a proxy reads the API keys.
    """

    def next(self) -> bytearray:
        """Return a text that can't be guessed."""
        return bytearray(secrets.token_hex(TOTAL_LENGTH // 2), "ascii")


class Client(nats.aio.client.Client):
    """A client that sends over a Wire, and whose answers others can't forge."""

    def __init__(self) -> None:
        super().__init__()
        self._transport = Wire()
        self._nuid = _Secret()

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:  # noqa: FBT001, FBT002
        """Reject a server at a tls:// address that offers no TLS.

        nats-py would send it the password without encryption. An attacker on the way would get it.
        """
        server = self._current_server
        is_plain = initial_connection and not info.get("tls_required")
        if is_plain and server is not None and server.uri.scheme == "tls":
            raise nats.errors.Error("the server at a tls:// address offers no TLS")
        await super()._process_info(info, initial_connection)


async def ended_within(seconds: float, work: Coroutine[Any, Any, None]) -> None:
    """Do work that may swallow a cancellation, as nats-py does while it connects.

    Raise TimeoutError if it takes too long.
    """
    task = asyncio.create_task(work)
    try:
        await asyncio.wait([task], timeout=seconds)
    finally:
        while not task.done():
            task.cancel()
            await asyncio.wait([task], timeout=_CANCEL_AGAIN_S)
    if task.cancelled():
        raise TimeoutError
    task.result()


def trusting(ca_file: str | None) -> ssl.SSLContext | None:
    """Return TLS settings that trust only the authorities in a PEM file. None: the system's."""
    if ca_file is None:
        return None
    try:
        return ssl.create_default_context(cafile=ca_file)
    except OSError as fault:
        raise FatalBrokerError(
            f"EWALLET_NATS_CA_FILE names {ca_file}, which holds no certificate authority: {fault}."
        ) from fault
