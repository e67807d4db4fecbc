"""Watch accounts over WebSocket.

aiohttp does the handshake, reads messages, and handles pings and closing. The messages to the
client are written without it, because all clients that watch an account get the same bytes.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable
from typing import Final

import orjson
from aiohttp import WSCloseCode, WSMsgType, web

from contracts.cursors import parse_cursor
from proxy.access.identity import Identity
from proxy.access.quota import Quota
from proxy.live.messages import LiveMessage, Pong, Unsubscribed, live_error
from proxy.live.outbox import ClientOutbox, News, websocket_frame
from proxy.live.requests import (
    Ping,
    Subscribe,
    Unsubscribe,
    has_transfer,
    parse_operation,
)
from proxy.live.watches import Watches
from proxy.problems import INVALID_REQUEST, TOO_MANY_ACCOUNTS, Problem
from proxy.responses.outcomes import TransferOutcome

CONNECTION_ACCOUNTS_MAX: Final = 1_000
"""Accounts that one connection may watch."""

CONNECTION_TRANSFERS_MAX: Final = 256
"""Transfers of one connection that may be in flight. Then no further message is read."""

HEARTBEAT_S: Final = 20.0
"""Interval of pings. A client that does not answer within half of it is disconnected."""

_STUCK: Final = 4_008
"""Close code for a client that reads nothing. Codes from 4000 on are free to use."""

_STUCK_REASON: Final = b"too slow: nothing was read for 10 s; come back with from_cursor"
_GOING_AWAY_REASON: Final = b"ended by the wallet; come back with from_cursor"

_CLOSE: Final = 0x88


class WebSocketListener:
    """Port `Listener`: a WebSocket connection."""

    def __init__(
        self,
        transport: asyncio.WriteTransport,
        watches: Watches,
        identity: Identity,
        quota: Quota,
        make_transfer: Callable[[bytes, Identity], Awaitable[TransferOutcome]],
    ) -> None:
        self.identity = identity
        self.quota = quota
        self._watches = watches
        self._make_transfer = make_transfer
        self._subscribing = quota.subscription_lock()
        self._transfers: set[asyncio.Task[None]] = set()
        """One for each transfer without an outcome."""
        self._room = asyncio.Semaphore(CONNECTION_TRANSFERS_MAX)
        self._accounts: dict[str, None] = {}
        self.outbox = ClientOutbox(transport, self._cut_off)

    def tell(self, news: News) -> None:
        """See the port."""
        if news.message["type"] == "error":
            self._accounts.pop(news.account_id, None)
        self.outbox.tell(news)

    async def serve(self, websocket: web.WebSocketResponse) -> None:
        """Carry out the client's messages until either side closes the connection."""
        try:
            async for message in websocket:
                if message.type is not WSMsgType.TEXT:
                    self._reject(Problem(INVALID_REQUEST, "The message is binary. Send JSON text."))
                elif has_transfer(message.data):
                    await self._begin_transfer(message.data)
                else:
                    await self._receive_paced(message.data)
                await self.outbox.wait_for_capacity()
                await self.quota.wait_for_turn()  # thousands of messages may have arrived at once
        finally:
            self.close()

    async def _receive_paced(self, text: str) -> None:
        """Carry out a message that has no transfer. The caller's connections take turns."""
        async with self._subscribing:
            if self.outbox.is_closed:
                return
            try:
                begun = self.receive(text)
            except Problem as problem:
                self._reject(problem)
                return
            if begun:
                await asyncio.sleep(begun / self.quota.limits.subscriptions_per_s)

    async def _begin_transfer(self, text: str) -> None:
        """Start a transfer. Backpressure: while too many are in flight, no message is read."""
        await self._room.acquire()
        await self.quota.requests.acquire()
        task = asyncio.create_task(self._transfer(text.encode()))
        self._transfers.add(task)
        task.add_done_callback(self._transfers.discard)

    async def _transfer(self, message: bytes) -> None:
        try:
            outcome = await self._make_transfer(message, self.identity)
            self._say({"type": "outcome", **outcome})
        finally:
            self.quota.requests.release()
            self._room.release()

    def receive(self, text: str) -> int:
        """Carry out a message that has no transfer. Raise Problem if it is not valid.

        Return how many accounts it begins to watch.
        """
        operation = parse_operation(text)
        match operation:
            case Subscribe():
                self._subscribe(operation)
                return len(operation.accounts)
            case Unsubscribe():
                for account_id in operation.accounts:
                    self._unwatch(account_id)
                self._say(Unsubscribed(type="unsubscribed", accounts=operation.accounts))
            case Ping():
                self._say(Pong(type="pong"))
        return 0

    def go_away(self) -> None:
        """Close the connection. The client may come back."""
        self._end(WSCloseCode.GOING_AWAY, _GOING_AWAY_REASON)

    def close(self) -> None:
        """Send nothing more, and stop watching. Transfers under way are made all the same."""
        self.outbox.close()
        for account_id in list(self._accounts):
            self._unwatch(account_id)

    def _subscribe(self, operation: Subscribe) -> None:
        for account_id in dict.fromkeys(operation.accounts):
            self._unwatch(account_id)
            if len(self._accounts) >= CONNECTION_ACCOUNTS_MAX:
                self._reject(Problem(TOO_MANY_ACCOUNTS), account_id)
                continue
            cursor = parse_cursor(operation.from_cursor.get(account_id, ""))
            try:
                self._watches.watch(self, account_id, cursor)
            except Problem as problem:
                self._reject(problem, account_id)
            else:
                self._accounts[account_id] = None

    def _unwatch(self, account_id: str) -> None:
        if account_id in self._accounts:
            del self._accounts[account_id]
            self._watches.unwatch(self, account_id)
        self.outbox.forget(account_id)

    def _reject(self, problem: Problem, account_id: str | None = None) -> None:
        self._say(live_error(problem, account_id))

    def _say(self, message: LiveMessage) -> None:
        self.outbox.send(websocket_frame(orjson.dumps(message)))

    def _cut_off(self) -> None:
        self._end(_STUCK, _STUCK_REASON)

    def _end(self, code: int, reason: bytes) -> None:
        self.outbox.hang_up(websocket_frame(struct.pack("!H", code) + reason, _CLOSE))
        self.close()
