"""Messages that wait for a locked account, or for something unfinished to settle (`Awaits`).

Waiting messages are kept only in memory: they are not decided yet, and their senders resend them.

When an account is unlocked, its messages are decided at once, so that a new vote can't overtake
them. But thousands of messages may wait for one settlement, so those resume in the next commit
groups. To avoid a thundering herd, a settlement wakes only the first few, and each one that gets
through wakes as many more (passing the baton). A woken message that must wait again keeps its
place. The messages behind it are still decided whenever they are resent.

Callers take turns at each settlement (round robin). If messages were woken in order of arrival, a
debit would wait for another caller's whole backlog, in which each transaction may reserve the funds
until it times out.

A command that its proxy has not resent for WAIT_MS_DEFAULT is dropped, because no request waits for
it any more. A command keeps its deadline while it waits.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec import Struct

from contracts.limits import CALLER_WAITING_COMMANDS_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import Command
from contracts.messages.frames import NO_DEADLINE
from writer.core.occupancy import Occupancy
from writer.core.rules import Awaits, Blocked, Message, caller_name, weight_of

_WAKE_COUNT: Final = 4
"""Messages that one settlement wakes."""
CALLER_AWAITING_MAX: Final = 32_768
"""Weight of one caller's messages that may wait for settlements. More are dropped and resent."""


class Envelope(Struct):
    """A message and its sender, to be decided now or after a wait."""

    message: Message
    sender_id: str
    number: int
    at_ms: int
    """When it last arrived, by the writer's clock, Unix ms."""
    deadline_ms: int = NO_DEADLINE
    """That of its frame: see `ExpiringFrame`."""
    is_woken: bool = False
    """Whether the message has resumed. It stays queued to keep its place if it must wait again."""


_Queue = dict[tuple[str, Message], Envelope]
"""By sender and message, in order of first arrival: a resent message keeps its position."""


class Waits:
    """The waiting messages of one partition."""

    def __init__(self) -> None:
        self._blocked: dict[int, _Queue] = {}
        """By the number of a locked account."""
        self._blocked_occupancy = Occupancy(CALLER_WAITING_COMMANDS_MAX)
        self.awaiting: dict[Awaits, dict[str, _Queue]] = {}
        """For each settlement, the queues by caller's name, in the order of the callers' turns."""
        self._awaiting_occupancy = Occupancy(CALLER_AWAITING_MAX)

    @property
    def blocked_weight(self) -> int:
        """The weight of the messages that wait for locked accounts."""
        return self._blocked_occupancy.weight

    @property
    def blocked_messages(self) -> Iterator[Message]:
        """The messages that an unlock may add to a commit group."""
        return (message for queue in self._blocked.values() for _, message in queue)

    def await_unlock(self, account: int, envelope: Envelope) -> bool:
        """Queue a message until an account is unlocked. Return False if its caller has no room."""
        message = envelope.message
        key = envelope.sender_id, message
        has_room = self._blocked_occupancy.try_add(
            (account, key), caller_name(message), weight_of(message)
        )
        if has_room:
            self._blocked.setdefault(account, {})[key] = envelope
        return has_room

    def unlocked(self, account: int, now_ms: int) -> list[Envelope]:
        """Take the messages that waited for an account, except commands no longer resent."""
        queue = self._blocked.pop(account, {})
        for key in queue:
            self._blocked_occupancy.remove((account, key))
        return [
            envelope
            for envelope in queue.values()
            if not isinstance(envelope.message, Command) or _is_recent(envelope, now_ms)
        ]

    def await_settlement(self, awaited: Awaits, envelope: Envelope) -> None:
        """Queue a message until a settlement. Drop it if its caller has no room."""
        message = envelope.message
        key = envelope.sender_id, message
        caller = caller_name(message)
        if self._awaiting_occupancy.try_add((awaited, key), caller, weight_of(message)):
            queues = self.awaiting.setdefault(awaited, {})
            queues.setdefault(caller, {})[key] = envelope

    def is_woken(self, wait: Blocked | Awaits, envelope: Envelope) -> bool:
        """Return whether a message has resumed from this wait, as opposed to having arrived."""
        if isinstance(wait, Blocked):
            return False
        queues = self.awaiting.get(wait, {})
        queue = queues.get(caller_name(envelope.message), {})
        kept = queue.get((envelope.sender_id, envelope.message))
        return kept is not None and kept.is_woken

    def wake(self, settlements: Iterable[Awaits], now_ms: int) -> Iterator[tuple[Awaits, Envelope]]:
        """Yield the messages that these settlements wake. Call `leave` if one stops waiting."""
        # A settlement may have happened several times, and each time wakes its share of messages.
        awaited_settlements = filter(self.awaiting.__contains__, settlements)
        for awaited, count in Counter(awaited_settlements).items():
            wakes_left = count * _WAKE_COUNT
            for envelope in self._envelopes(awaited):
                if envelope.is_woken or not _is_recent(envelope, now_ms):
                    continue
                envelope.is_woken = True
                yield awaited, envelope
                wakes_left -= 1
                if wakes_left == 0:
                    break

    def leave(self, awaited: Awaits, envelope: Envelope) -> None:
        """Remove a message that no longer waits for a settlement. That ends its caller's turn."""
        caller = caller_name(envelope.message)
        queues = self.awaiting.get(awaited, {})
        queue = queues.get(caller, {})
        key = envelope.sender_id, envelope.message
        if queue.pop(key, None) is None:
            return
        self._awaiting_occupancy.remove((awaited, key))
        del queues[caller]
        if queue:
            queues[caller] = queue  # behind all other callers
        if not queues:
            del self.awaiting[awaited]

    def expire(self, now_ms: int) -> None:
        """Drop the messages that await a settlement, but that their senders no longer resend."""
        for awaited in list(self.awaiting):
            envelopes = self._envelopes(awaited)
            stale = [envelope for envelope in envelopes if not _is_recent(envelope, now_ms)]
            for envelope in stale:
                self.leave(awaited, envelope)

    def _envelopes(self, awaited: Awaits) -> Iterator[Envelope]:
        """Return the messages that wait for a settlement, in the order in which it wakes them."""
        return chain.from_iterable(queue.values() for queue in self.awaiting[awaited].values())


def _is_recent(envelope: Envelope, now_ms: int) -> bool:
    return now_ms - envelope.at_ms <= WAIT_MS_DEFAULT
