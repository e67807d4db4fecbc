"""The simulated TCP connection between a client and the in-memory broker.

Without a network model, everything is delivered synchronously within the sender's call. With one,
each message takes time and TCP's guarantees hold: a prefix of the messages arrives, in order and
exactly once. All randomness comes from the `NetworkModel`.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Any, Protocol

Action = Callable[..., object]


class NetworkModel(Protocol):
    """The delays and losses of a network and its server."""

    def hop_s(self) -> float:
        """Return the seconds that one message takes between a client and the server."""
        ...

    def disk_s(self) -> float:
        """Return the seconds until an append that has arrived is durable."""
        ...

    def copies_s(self, subject: str) -> Sequence[float]:
        """Return the delay of each copy of a published message, or nothing if it is lost."""
        ...

    def loses_acknowledgement(self) -> bool:
        """Return whether the acknowledgement of an append is lost."""
        ...

    def survivors(self, count: int) -> int:
        """Return how many of the unacknowledged appends survive a crash of the server."""
        ...

    def queue_survivors(self, count: int) -> int | None:
        """Return how many messages of a memory stream survive a crash. None: the stream is gone."""
        ...


class DelayedActions:
    """A FIFO queue of delayed actions: one direction of a connection, or a disk."""

    def __init__(self, network_model: NetworkModel | None) -> None:
        self._network_model = network_model
        self._sent: deque[tuple[float, Action, tuple[Any, ...]]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._delayed_until_s = 0.0
        self._is_closed = False

    def __len__(self) -> int:
        return len(self._sent)

    def push(self, delay_s: float, action: Action, *args: Any) -> None:
        """Schedule an action after a delay and after all earlier ones. Do nothing once closed."""
        if self._is_closed:
            return
        if self._network_model is None:
            action(*args)
            return
        at_s = asyncio.get_running_loop().time() + delay_s
        if self._sent:
            at_s = max(at_s, self._sent[-1][0])
        self._sent.append((at_s, action, args))
        if self._timer is None:
            self._set_timer()

    def send(self, action: Action, *args: Any) -> None:
        """Push an action with the delay of one hop."""
        self.push(
            0.0 if self._network_model is None else self._network_model.hop_s(), action, *args
        )

    def publish(self, subject: str, action: Action, *args: Any) -> None:
        """Send the action of a message on a subject, which may be lost, delayed or duplicated."""
        if self._network_model is None:
            action(*args)
            return
        for late_s in self._network_model.copies_s(subject):
            if late_s > 0:
                asyncio.get_running_loop().call_later(late_s, self.send, action, *args)
            else:
                self.send(action, *args)

    def delay(self, until_s: float) -> None:
        """Delay all actions until a time of the event loop."""
        self._delayed_until_s = max(self._delayed_until_s, until_s)

    def close(self, arriving: int = 0) -> None:
        """Accept no more actions, and drop all but the first `arriving` of those in transit."""
        self._is_closed = True
        while len(self._sent) > arriving:
            self._sent.pop()

    def finish(self) -> None:
        """Run all actions in transit now."""
        while self._sent:
            _, action, args = self._sent.popleft()
            action(*args)

    def _set_timer(self) -> None:
        at_s = max(self._sent[0][0], self._delayed_until_s)
        # What happens at the other end is no work of the sender's process.
        self._timer = asyncio.get_running_loop().call_at(at_s, self._arrive, context=Context())

    def _arrive(self) -> None:
        self._timer = None  # one that was set before `finish` may find nothing left
        now_s = asyncio.get_running_loop().time()
        while self._sent and max(self._sent[0][0], self._delayed_until_s) <= now_s:
            _, action, args = self._sent.popleft()
            action(*args)
        if self._sent and self._timer is None:
            self._set_timer()


class TcpConnection:
    """One TCP connection between a client and the server."""

    def __init__(self, network_model: NetworkModel | None) -> None:
        self.up = DelayedActions(network_model)
        """The direction to the server."""
        self.down = DelayedActions(network_model)

    def end(self, arriving: int = 0) -> None:
        """Break the connection. The client's first `arriving` messages still reach the server."""
        self.up.close(arriving)
        self.down.close()

    def delay(self, until_s: float) -> None:
        """Delay both directions until a time of the event loop."""
        self.up.delay(until_s)
        self.down.delay(until_s)
