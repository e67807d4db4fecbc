"""Overdue requests to other partitions, which are resent only once their receiver responds.

    tick: a request is overdue ── Ping ──▶ the receiver
             it is resent, once ◀── Pong ──┘

So the queue of a leaderless partition fills with pings, not with copies of every unfinished
transaction and coordinated transfer. Outboxes have a probe of their own, which also finds out what
is missing. None of this is journaled: a new leader sends all its pending requests anyway.
"""

from collections.abc import Iterable
from typing import Protocol

from contracts.limits import RESEND_TICKS, RESEND_TICKS_MAX
from contracts.messages.steps import Ping, Pong, StepMessage
from writer.core.rules import Outgoing


class Requester(Protocol):
    """Something unfinished that repeats a request until another partition responds."""

    ticks: int
    """Ticks since the request was first sent."""


def count_tick(requester: Requester, interval_max: int = RESEND_TICKS_MAX) -> bool:
    """Count a tick, and return whether the request is overdue again (exponential backoff).

    `interval_max` is the longest interval in ticks, a power of two.
    """
    requester.ticks += 1
    ticks = requester.ticks
    if ticks < RESEND_TICKS:
        return False
    is_power_of_two = ticks.bit_count() == 1
    return is_power_of_two or ticks % interval_max == 0


class Resends:
    """The overdue requests of one partition, by receiver."""

    def __init__(self, partition: int) -> None:
        self._partition = partition
        self.overdue: dict[int, dict[StepMessage, None]] = {}
        """Each receiver's requests, as an ordered set."""

    def tick(self, requests: Iterable[Outgoing]) -> list[Outgoing]:
        """Add the requests that have become overdue, and return a ping for each receiver."""
        for request in requests:
            messages = self.overdue.setdefault(request.partition, {})
            messages[request.message] = None
        return [Outgoing(receiver, Ping(self._partition)) for receiver in self.overdue]

    def respond(self, message: Ping | Pong) -> list[Outgoing]:
        """Return the pong for a ping, or the requests that a pong's sender is owed."""
        sender = message.sender
        if isinstance(message, Ping):
            return [Outgoing(sender, Pong(self._partition))]
        return [Outgoing(sender, request) for request in self.overdue.pop(sender, ())]
