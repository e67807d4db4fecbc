"""Live balances: the messages of one WebSocket after another, as one iterator.

    disconnected ─▶ connected: each account resumes after the last update about it
          ▲              │
          └── backoff ───┘ lost, closed, silent, or temporarily unable to serve an account

Connections, proxies and readers may die: the iterator still yields each change once and in order.
If it missed too many changes of an account, it yields the account's state, marked as conflated.
"""

import asyncio
import math
from collections.abc import Callable
from http import HTTPStatus
from typing import Final, Self

import aiohttp
import msgspec
from aiohttp import ClientWebSocketResponse, WSMessage, WSMsgType, hdrs

from ewallet_client._retries import Backoff, is_retryable
from ewallet_client._transport import REQUEST_ID, Transport
from ewallet_client._watched_accounts import WatchedAccounts
from ewallet_client.errors import RejectedError, UnavailableError
from ewallet_client.types import AccountUpdate

CONNECT_S_MAX: Final = 10.0
CLOSE_S_MAX: Final = 1.0
"""How long the wallet may take to confirm that a connection is closed."""


class AsyncSubscription:
    """An asynchronous iterator of account updates. Use it in `async with`.

    The first update about an account has the type `state`. If a sequence was given, the changes
    since then come before it. Every later change comes as a `change`, in sequence order. Another
    `state` comes when the account's owner, limit or status changed, and after a reconnect.

    After its first update, the subscription reconnects until it is closed. Before that, it raises
    UnavailableError if connecting fails for the client's `timeout_s`. It raises RejectedError if
    the key is no longer accepted, or if an account can't be watched. In the latter case, iterating
    again continues with the other accounts.

    Only one task may iterate. The wallet disconnects a consumer that takes no message for 10 s;
    that loses nothing but may conflate. Waiting may be cancelled at any time.
    """

    def __init__(
        self,
        transport: Transport,
        accounts: WatchedAccounts,
        on_loss: Callable[[str], object] | None,
    ) -> None:
        self._transport = transport
        self._url = transport.url
        self._accounts = accounts
        self._on_loss = on_loss
        self._is_closed = False
        self._has_started = False
        """Whether any update has arrived, which proves that the address is a wallet's."""
        self._is_connected = False
        self._websocket: ClientWebSocketResponse | None = None
        self._heard_s = 0.0
        """The event loop's time of the connection's last sign of life."""
        self._attempt: asyncio.Task[None] | None = None
        """The current attempt to connect."""
        self._backoff: Backoff | None = None
        """Runs from a lost connection until every account has had an update."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AccountUpdate:
        if (update := await self._next()) is None:
            raise StopAsyncIteration
        return update

    async def receive(self, timeout_s: float | None = None) -> AccountUpdate | None:
        """Return the next update, or None once closed. Raise TimeoutError after `timeout_s`."""
        async with asyncio.timeout(timeout_s):
            return await self._next()

    async def close(self) -> None:
        """Close the connection and end the iteration."""
        self._is_closed = True
        if self._attempt is not None:
            self._attempt.cancel()
            await asyncio.wait([self._attempt])
        await self._disconnect()

    @property
    def _is_open(self) -> bool:
        return not self._is_closed and not self._transport.is_closed

    async def _next(self) -> AccountUpdate | None:
        while self._is_open:
            try:
                if self._websocket is None or not self._is_connected:
                    await self._wait_for_attempt()
                    continue  # it may have been closed meanwhile
                message = msgspec.json.decode(await self._read(self._websocket))
                update = self._accounts.receive(message)
            except UnavailableError as loss:
                await self._handle_loss(loss)
                continue
            if update is None:
                continue
            if self._accounts.are_all_confirmed or not self._has_started:
                self._backoff = None
            self._has_started = True
            return update
        await self._disconnect()
        return None

    async def _wait_for_attempt(self) -> None:
        """Make one attempt to connect, or go on waiting for the current one.

        The attempt outlives a cancelled wait. Otherwise a caller that polls with a short timeout
        would never get through a backoff or a slow handshake.
        """
        if self._attempt is None:
            self._attempt = asyncio.create_task(self._connect())
            self._attempt.add_done_callback(_mark_retrieved)
        attempt = self._attempt
        await asyncio.wait([attempt])
        self._attempt = None
        if self._is_open:
            attempt.result()
            self._is_connected = True

    async def _connect(self) -> None:
        """Replace the connection after any backoff, and subscribe to all accounts."""
        await self._disconnect()
        if self._backoff is not None:
            await self._backoff.wait()
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                self._websocket = websocket = await self._transport.open_websocket(
                    "/wallet/subscribe", CLOSE_S_MAX
                )
                for message in self._accounts.subscribe_messages():
                    await websocket.send_str(message)
        except aiohttp.WSServerHandshakeError as error:
            if self._has_started:
                is_final = _denies_access(error)
            else:
                is_final = not is_retryable(error.status)
            kind = RejectedError if is_final else UnavailableError
            text = f"{self._url} did not accept the subscription: HTTP status {error.status}"
            request_id = error.headers.get(REQUEST_ID) if error.headers else None
            raise kind(text, status=error.status, request_id=request_id) from error
        except (aiohttp.ClientError, OSError) as error:
            raise self._transport.unreachable(error) from error
        self._heard_s = asyncio.get_running_loop().time()

    async def _read(self, websocket: ClientWebSocketResponse) -> str:
        """Return the next text message. Silence counts across calls, which may be cancelled."""
        silence_s = self._transport.reconnect_policy.silence_s
        while True:
            try:
                async with asyncio.timeout_at(self._heard_s + silence_s):
                    message = await websocket.receive()
                    if message.type is WSMsgType.PING:
                        await websocket.pong(message.data)
            except TimeoutError as error:
                raise UnavailableError(f"{self._url} was silent for {silence_s:g} s") from error
            except (aiohttp.ClientError, OSError) as error:
                raise self._transport.unreachable(error) from error
            self._heard_s = asyncio.get_running_loop().time()
            if message.type is WSMsgType.TEXT:
                return str(message.data)
            if message.type not in {WSMsgType.PING, WSMsgType.PONG}:
                raise UnavailableError(f"{self._url} {_close_reason(message)}")

    async def _disconnect(self) -> None:
        websocket, self._websocket = self._websocket, None
        if websocket is not None:
            await websocket.close()

    async def _handle_loss(self, loss: UnavailableError) -> None:
        """Report a failure, or raise it if the subscription has not started by the deadline."""
        self._is_connected = False
        if not self._is_open:
            return
        if self._backoff is None:
            timeout_s = math.inf if self._has_started else self._transport.timeout_s
            first_delay_s = self._transport.reconnect_policy.first_delay_s
            self._backoff = Backoff(timeout_s, first_delay_s=first_delay_s)
        if not self._backoff.remaining_s:
            await self._disconnect()
            self._backoff = None
            raise loss
        if self._on_loss:
            self._on_loss(str(loss))


def _mark_retrieved(attempt: asyncio.Task[None]) -> None:
    """Keep asyncio from logging a failed attempt that nobody waits for any more."""
    if not attempt.cancelled():
        attempt.exception()


def _denies_access(error: aiohttp.WSServerHandshakeError) -> bool:
    """Return whether a failed handshake is about the key.

    A captive portal, or a load balancer without a backend, may respond with 200, 403 or 404.
    """
    if error.status == HTTPStatus.FORBIDDEN and error.headers:
        return error.headers.get(hdrs.CONTENT_TYPE, "").startswith("application/problem+json")
    return error.status == HTTPStatus.UNAUTHORIZED


def _close_reason(message: WSMessage) -> str:
    if message.type is WSMsgType.CLOSE:
        return f"closed the connection: {message.extra or 'without a reason'} ({message.data})"
    return "is gone: the connection was lost"
