"""Live balances: the messages of one WebSocket after another, as one iterator.

    disconnected ─▶ connected: each account resumes after the last update about it
          ▲              │
          └── backoff ───┘ lost, closed, silent, or temporarily unable to serve an account

Connections, proxies and readers may die: the iterator still yields each change once and in order.
If it missed too many changes of an account, it yields the account's state, marked as conflated.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Self

import aiohttp
import msgspec
from aiohttp import ClientWebSocketResponse, WSMessage, WSMsgType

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

    The subscription reconnects automatically. It raises RejectedError if an account can't be
    watched; iterating again continues with the others. It raises UnavailableError if reconnecting
    fails for the client's `timeout_s`.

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
        self._websocket: ClientWebSocketResponse | None = None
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
        await self._disconnect()

    @property
    def _is_open(self) -> bool:
        return not self._is_closed and not self._transport.is_closed

    async def _next(self) -> AccountUpdate | None:
        while self._is_open:
            try:
                if self._websocket is None:
                    await self._connect()
                    continue  # it may have been closed meanwhile
                message = msgspec.json.decode(await self._read(self._websocket))
                update = self._accounts.receive(message)
            except UnavailableError as loss:
                await self._disconnect()
                await self._back_off(loss)
                continue
            if self._accounts.are_all_confirmed:
                self._backoff = None
            if update is not None:
                return update
        await self._disconnect()
        return None

    async def _connect(self) -> None:
        """Open a connection and subscribe to all accounts."""
        try:
            async with asyncio.timeout(CONNECT_S_MAX):
                self._websocket = websocket = await self._transport.open_websocket(
                    "/wallet/subscribe", CLOSE_S_MAX
                )
                for message in self._accounts.subscribe_messages():
                    await websocket.send_str(message)
        except aiohttp.WSServerHandshakeError as error:
            kind = UnavailableError if is_retryable(error.status) else RejectedError
            text = f"{self._url} did not accept the subscription: HTTP status {error.status}"
            request_id = error.headers.get(REQUEST_ID) if error.headers else None
            raise kind(text, status=error.status, request_id=request_id) from error
        except (aiohttp.ClientError, TimeoutError) as error:
            raise self._transport.unreachable(error) from error
        except asyncio.CancelledError:
            await self._disconnect()  # some accounts may not be subscribed yet
            raise

    async def _read(self, websocket: ClientWebSocketResponse) -> str:
        silence_s = self._transport.reconnect_policy.silence_s
        try:
            message = await websocket.receive(silence_s)
        except TimeoutError as error:
            raise UnavailableError(f"{self._url} was silent for {silence_s:g} s") from error
        if message.type is not WSMsgType.TEXT:
            raise UnavailableError(f"{self._url} {_close_reason(message)}")
        return str(message.data)

    async def _disconnect(self) -> None:
        websocket, self._websocket = self._websocket, None
        if websocket is not None:
            await websocket.close()

    async def _back_off(self, loss: UnavailableError) -> None:
        """Wait before reconnecting. Raise the error once the deadline has passed."""
        if not self._is_open:
            return
        if self._backoff is None:
            first_delay_s = self._transport.reconnect_policy.first_delay_s
            self._backoff = Backoff(self._transport.timeout_s, first_delay_s=first_delay_s)
        backoff = self._backoff
        if not backoff.remaining_s:
            self._backoff = None
            raise loss
        if self._on_loss:
            self._on_loss(str(loss))
        await backoff.wait()


def _close_reason(message: WSMessage) -> str:
    if message.type is WSMsgType.CLOSE:
        return f"closed the connection: {message.extra or 'without a reason'} ({message.data})"
    return "is gone: the connection was lost"
