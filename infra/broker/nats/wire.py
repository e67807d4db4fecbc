"""nats-py's client, with unguessable reply subjects and safe handling of a broken connection.

nats-py detects a broken connection by reading, shortly after it breaks. A write in between would
raise the event loop's own errors, which would terminate the process as a bug. Dropping the write is
safe: any message can be lost at any time, and callers that need to know wait for a response.

This is the only module that uses private attributes of nats-py, which has no public hooks for the
transport, the reply subjects, the server's greeting or the reconnect loop. If a release renamed
one of these attributes, our override would silently stop working, so `pyproject.toml` caps the
version and `tests/test_private_attributes.py` checks each name.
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
        """Connect, after aborting any connection that nats-py abandoned before it was ready."""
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
        """Wait until the write buffer has capacity."""
        if self._io_writer is not None:
            with suppress(OSError):  # e.g. a ConnectionError, a timeout, or no route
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
        """Wait for the connection to close, and abort it if the server is unresponsive.

        With TLS, closing could take 30 s, or never finish after a failed handshake.
        """
        # Forget the writer: once a wait for it is cancelled, all later ones raise CancelledError.
        writer, self._io_writer = self._io_writer, None
        if writer is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSING_S):
                try:
                    await writer.wait_closed()
                except asyncio.CancelledError:  # by the timeout or by the caller
                    writer.transport.abort()
                    raise


class _RandomNuid(NUID):
    """Generates the last token of reply subjects at random.

    nats-py uses a counter instead, and a reader sees a reply subject with every query. An attacker
    with a reader's password could then respond ahead of NATS when a proxy reads the API keys.
    """

    def next(self) -> bytearray:
        """Return an unguessable token."""
        return bytearray(secrets.token_hex(TOTAL_LENGTH // 2), "ascii")


class Client(nats.aio.client.Client):
    """A client that sends over a Wire, and whose responses can't be forged by others.

    It runs one reconnect loop at a time, and needs `max_reconnect_attempts=-1`: a loop that gave up
    would call `close`, which waits for the loop.
    """

    def __init__(self) -> None:
        super().__init__()
        self._transport = Wire()
        self._nuid = _RandomNuid()
        self._reconnect_loop: asyncio.Task[Any] | None = None

    async def close(self) -> None:
        """Close the connection permanently, even in the middle of a reconnect."""
        await self._stop_reconnecting()
        await super().close()

    async def _attempt_reconnect(self) -> None:
        """Run nats-py's reconnect loop, once the previous one has ended.

        nats-py cancels a loop only once, which the loop may swallow. It would then compete with its
        successor for the transport, or reopen a closed client.
        """
        await self._stop_reconnecting()
        self._reconnect_loop = asyncio.current_task()
        self._status = self.RECONNECTING  # the previous loop may have changed it
        await super()._attempt_reconnect()

    async def _stop_reconnecting(self) -> None:
        while self._reconnect_loop is not None and not self._reconnect_loop.done():
            await _cancel_and_wait(self._reconnect_loop)

    async def _process_pong(self) -> None:
        """Ignore the PONG for a cancelled flush. nats-py would raise, and end its read loop."""
        with suppress(asyncio.InvalidStateError):
            await super()._process_pong()

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:  # noqa: FBT001, FBT002
        """Reject a server at a tls:// address that offers no TLS.

        nats-py would send it the password in plain text, exposing it to an on-path attacker.
        """
        server = self._current_server
        is_plain = initial_connection and not info.get("tls_required")
        if is_plain and server is not None and server.uri.scheme == "tls":
            raise nats.errors.Error("the server at a tls:// address offers no TLS")
        await super()._process_info(info, initial_connection)


async def run_with_timeout(seconds: float, work: Coroutine[Any, Any, None]) -> None:
    """Run work that may swallow a cancellation, as nats-py does while it connects.

    Raise TimeoutError after `seconds`.
    """
    task = asyncio.create_task(work)
    try:
        await asyncio.wait([task], timeout=seconds)
    finally:
        await _cancel_and_wait(task)
    if task.cancelled():
        raise TimeoutError
    task.result()


async def _cancel_and_wait(task: asyncio.Task[Any]) -> None:
    """Cancel a task repeatedly until it has ended."""
    while not task.done():
        task.cancel()
        await asyncio.wait([task], timeout=_CANCEL_AGAIN_S)


def tls_context(ca_file: str | None) -> ssl.SSLContext | None:
    """Return a TLS context that trusts only the CAs in a PEM file, or None for the system's CAs."""
    if ca_file is None:
        return None
    try:
        return ssl.create_default_context(cafile=ca_file)
    except OSError as error:
        raise FatalBrokerError(
            f"EWALLET_NATS_CA_FILE names {ca_file}, which holds no certificate authority: {error}."
        ) from error
