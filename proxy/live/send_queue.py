"""The outgoing queue of one WebSocket client, with conflation for slow consumers.

An update is encoded once for all clients that watch an account, which is possible because servers
don't mask their frames (RFC 6455, section 5.2). While the transport's buffer is full, updates are
queued. If the queue overflows, only the newest update of each account is kept, marked as conflated.
A client that stops reading is disconnected.
"""

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from weakref import WeakSet

import orjson

from proxy.live.limits import MARGIN_UPDATES, SEND_QUEUE_UPDATES_MAX, LiveLimits
from proxy.live.messages import AccountMessage

UNSENT_BYTES_MAX: Final = 16 * 1_024
"""Unsent bytes that the kernel buffers per connection. With the default of megabytes, a slow client
would look stuck, and its pings would queue behind that data.
"""

CALLER_UPDATES_MAX: Final = 16 * SEND_QUEUE_UPDATES_MAX
"""Distinct updates in all queues of one caller, at which they overflow. Each takes up to 5 KB."""

LINGER_S: Final = 5.0
"""How long a client may take to read the last message before its connection is reset."""

_LINUX_NOTSENT_LOWAT: Final = 25
"""Pythons that are built against old Linux headers, such as conda-forge's, lack this constant."""

_TEXT: Final = 0x81
_SHORT: Final = 126
_MIDDLE: Final = 65_536


def websocket_frame(payload: bytes, head: int = _TEXT) -> bytes:
    """Return an unmasked frame, by default with a text message."""
    size = len(payload)
    if size < _SHORT:
        return bytes((head, size)) + payload
    if size < _MIDDLE:
        return struct.pack("!BBH", head, 126, size) + payload
    return struct.pack("!BBQ", head, 127, size) + payload


class Update:
    """An update for any number of listeners, which caches its encoded frames."""

    __slots__ = ("__weakref__", "_frames", "account_id", "message")

    def __init__(self, message: AccountMessage) -> None:
        self.message = message
        self.account_id = message.get("account_id", "")
        self._frames: dict[bool, bytes] = {}

    def frame(self, *, is_conflated: bool) -> bytes:
        """Return the encoded frame; `is_conflated` means the listener missed earlier changes."""
        if is_conflated not in self._frames:
            message = dict(self.message)
            if is_conflated and "conflated" in message:
                message["conflated"] = True
            self._frames[is_conflated] = websocket_frame(orjson.dumps(message))
        return self._frames[is_conflated]


class SendQueue:
    """The outgoing messages of one client. The connection calls `pause` and `resume`."""

    def __init__(
        self,
        transport: asyncio.WriteTransport,
        on_stuck: Callable[[], None],
        queued: WeakSet[object],
        limits: LiveLimits,
    ) -> None:
        """All queues of a caller share `queued`, the set of updates that wait in any of them."""
        self._limits = limits
        self._queued = queued
        self._added = 0
        """Updates that were queued since the last conflation."""
        self._transport = transport
        self._on_stuck = on_stuck
        self._loop = asyncio.get_running_loop()
        self.is_closed = False
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()
        self._waiting: deque[tuple[Update, bool]] = deque()
        """Queued updates, each with whether older updates of its account were dropped."""
        self._timer: asyncio.TimerHandle | None = None
        self._left = 0
        """Bytes in the buffer at the last check."""
        transport.set_write_buffer_limits(high=limits.send_queue_bytes_max)
        if (sock := transport.get_extra_info("socket")) is not None:
            option = getattr(socket, "TCP_NOTSENT_LOWAT", _LINUX_NOTSENT_LOWAT)
            with suppress(OSError):  # macOS rejects options once the client has reset the socket
                sock.setsockopt(socket.IPPROTO_TCP, option, UNSENT_BYTES_MAX)

    def deliver(self, update: Update) -> None:
        """Send an update, or queue it while writing is paused."""
        if self._has_capacity.is_set():
            self.send(update.frame(is_conflated=False))
            return
        self._waiting.append((update, False))
        self._queued.add(update)
        self._added += 1
        is_over_quota = len(self._queued) > CALLER_UPDATES_MAX and self._added > MARGIN_UPDATES
        if is_over_quota or len(self._waiting) > self._limits.send_queue_updates_max:
            self._conflate()

    def forget(self, account_id: str) -> None:
        """Drop the queued updates of an account."""
        if self._waiting:
            self._waiting = deque(
                each for each in self._waiting if each[0].account_id != account_id
            )

    def send(self, data: bytes) -> None:
        """Send bytes immediately, ahead of queued updates."""
        if not self.is_closed:
            self._transport.write(data)

    async def wait_for_capacity(self) -> None:
        """Wait until the transport's buffer has drained enough to accept more."""
        while not self._has_capacity.is_set():
            await self._has_capacity.wait()

    def hang_up(self, last: bytes = b"") -> None:
        """Send the final bytes, and close the connection once the client has read them."""
        self.send(last)
        self.close()
        self._transport.close()
        self._loop.call_later(LINGER_S, self._transport.abort)

    def pause(self) -> None:
        """Stop writing updates, because the buffer is full."""
        if not self.is_closed:
            self._has_capacity.clear()
            self._check_later()

    def resume(self) -> None:
        """Write the queued updates, because the buffer has drained."""
        self._stop_checking()
        self._has_capacity.set()
        while self._waiting and self._has_capacity.is_set():
            update, is_conflated = self._waiting.popleft()
            self._transport.write(update.frame(is_conflated=is_conflated))

    def close(self) -> None:
        """Stop sending, and drop the queued updates."""
        self.is_closed = True
        self._waiting.clear()
        self._stop_checking()
        self._on_stuck = lambda: None  # breaks the reference cycle with the queue's owner
        self._has_capacity.set()

    def _conflate(self) -> None:
        """Keep only the newest update of each account."""
        newest: dict[str, tuple[Update, bool]] = {}
        for update, is_conflated in self._waiting:
            newest[update.account_id] = update, is_conflated or update.account_id in newest
        self._waiting = deque(newest.values())
        self._added = 0

    def _check_later(self) -> None:
        self._left = self._transport.get_write_buffer_size()
        self._timer = self._loop.call_later(self._limits.stuck_s, self._check)

    def _check(self) -> None:
        if self._transport.get_write_buffer_size() < self._left:
            self._check_later()
        else:
            self._on_stuck()

    def _stop_checking(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
