"""The messages of one following, checked for gaps and buffered until they are read.

It survives its consumers. It asks for another consumer when a message was lost on the way, or when
the copy that the consumer reads lacks messages.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from nats.aio.client import Client
from nats.aio.msg import Msg

from infra.broker.port import BrokerError, FatalBrokerError, StoredMessage

_log = logging.getLogger(__name__)

_GROUP_MESSAGES_MAX: Final = 64
_BUFFERED_BYTES_MAX: Final = 16 * 1_024 * 1_024
_COPIES_TRIED_MAX: Final = 100
"""Consumers made in a row for a message that their copies lack. Chance decides which server's copy
each one reads, and a copy may need a minute to catch up."""

_PLAIN_ACK_TOKENS: Final = 9
"""Tokens of $JS.ACK.stream.consumer.delivered.stream_seq.consumer_seq.time.pending. A domain and an
account hash before the stream make it longer."""


class OrderedBuffer:
    """Received messages without a gap, at most _BUFFERED_BYTES_MAX and one message."""

    def __init__(
        self, client: Client, stream: str, *, after: StoredMessage | None, may_rewind: bool
    ) -> None:
        """Expect a message for every stream sequence, unless the stream may rewind."""
        self._client = client
        self._stream = stream
        self._may_rewind = may_rewind
        self.last = after
        """The last message that was received."""
        self._duplicate: StoredMessage | None = None
        """The message with which a new consumer must begin, as proof that its copy has it."""
        self._consumer_sequence = 0
        self.needs_consumer = asyncio.Event()
        """Set when the present consumer is of no use; its further messages don't count."""
        self.has_copies = True
        """Whether another consumer may read another server's copy. Assumed until a server says."""
        self.copies_left = 0
        """Copies that were left in a row because they lack a message."""
        self.lack = ""
        """A sentence about the first of them, until it is logged."""
        self._messages: deque[StoredMessage] = deque()
        self._byte_count = 0
        self._arrived = asyncio.Event()
        self._read = asyncio.Event()
        self._clock = asyncio.get_running_loop().time
        self.heard_s = 0.0
        """When the consumer was heard last, by the event loop's clock."""
        self._heard = asyncio.Event()
        """Set once the present consumer was heard."""
        self.fault: BrokerError | None = None
        """Ends the iteration once the buffer is empty."""
        self._is_closed = False

    def begin(self) -> int:
        """Expect a new consumer, and return the stream sequence with which it must begin."""
        self._heard.clear()
        self._consumer_sequence = 0
        self._duplicate = None if self._may_rewind else self.last
        if self.last is None:
            return 1
        return self.last.sequence + (self._duplicate is None)

    def hear(self) -> None:
        """Note that the consumer lives, or can't be heard now."""
        self.heard_s = self._clock()

    async def is_heard_within(self, timeout_s: float) -> bool:
        """Return whether the present consumer is heard in time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._heard.wait()
        return self._heard.is_set()

    def fail(self, fault: BrokerError) -> None:
        """End the iteration with a fault."""
        self.fault = fault
        self._arrived.set()

    def close(self) -> None:
        """End the iteration."""
        self._is_closed = True
        self._arrived.set()
        self._read.set()

    # --- read ---

    @property
    def count(self) -> int:
        """The number of messages that wait to be read."""
        return len(self._messages)

    @property
    def is_full(self) -> bool:
        """Whether messages must be read before more are received."""
        return self._byte_count >= _BUFFERED_BYTES_MAX

    async def groups(self) -> AsyncIterator[list[StoredMessage]]:
        """Yield some messages at a time, as they come. See `Consumer`."""
        while True:
            while not self._messages:
                if self.fault is not None:
                    raise self.fault
                if self._is_closed:
                    return
                self._arrived.clear()
                await self._arrived.wait()
            # Remove only what is yielded now, so that a loop that is left loses nothing.
            count = min(len(self._messages), _GROUP_MESSAGES_MAX)
            group = [self._messages.popleft() for _ in range(count)]
            self._byte_count -= sum(len(message.data) for message in group)
            self._read.set()
            yield group
            if self._messages:
                await asyncio.sleep(0)  # other tasks get their turn during a long catch-up

    # --- received ---

    async def wait_for_capacity(self) -> None:
        """Wait for room in the buffer. The server waits too, as flow control gets no answer."""
        while self.is_full and not self._is_closed:
            self._read.clear()
            await self._read.wait()

    async def receive(self, message: Msg) -> None:
        """Take a message of the stream, a heartbeat or flow control from the present consumer."""
        self.hear()
        self._heard.set()
        if not message.reply.startswith("$JS.ACK."):
            await self._control(message)
            return
        stored, consumer_sequence = _stored_message(message)
        if consumer_sequence != self._consumer_sequence + 1:
            self._leave_consumer(stored.sequence)
        elif self._duplicate is not None:
            if (stored.sequence, stored.at_ns) == (self._duplicate.sequence, self._duplicate.at_ns):
                self._consumer_sequence = 1
                self._duplicate = None
            else:
                self._leave_copy(f"message {self._duplicate.sequence}, which was read before,")
        else:
            consumer = 1 if self.last is None else self.last.sequence + 1
            if not self._may_rewind and stored.sequence != consumer:
                self._leave_copy(f"messages {consumer} to {stored.sequence - 1}")
            else:
                self._accept(stored)

    def _accept(self, stored: StoredMessage) -> None:
        self.copies_left = 0
        self._consumer_sequence += 1
        self.last = stored
        self._messages.append(stored)
        self._byte_count += len(stored.data)
        self._arrived.set()

    def _leave_consumer(self, found: object) -> None:
        """Ask for another consumer. Log the gap once, not for everything that comes after it."""
        if not self.needs_consumer.is_set():
            _log.warning(
                "%s: messages before %s were lost on the way, reading them again",
                self._stream,
                found,
            )
        self.needs_consumer.set()

    def _leave_copy(self, missing: str) -> None:
        """Ask for a consumer on another copy, or end the iteration after too many tries.

        After a flipped bit nats-server may drop what follows in that file, get only newer messages
        back from other servers, and report itself healthy.
        """
        if self.needs_consumer.is_set() or self.fault is not None:
            return
        self.copies_left += 1
        lack = f"{self._stream}: {missing} can't be read from this server's copy"
        if self.copies_left >= (_COPIES_TRIED_MAX if self.has_copies else 1):
            self.fail(
                FatalBrokerError(
                    f"{lack}, tried {self.copies_left} times: the server lost stored messages. "
                    "Stop it and check its files, or restore the newest backup."
                )
            )
            return
        if self.copies_left == 1:
            self.lack = lack
        self.needs_consumer.set()

    async def _control(self, message: Msg) -> None:
        """Answer flow control, and compare the heartbeat's count with ours."""
        headers = message.headers or {}
        stalled = message.reply or headers.get("Nats-Consumer-Stalled")
        if stalled:
            await self._client.publish(stalled)
        sent = headers.get("Nats-Last-Consumer")
        if sent is not None and int(sent) > self._consumer_sequence:
            self._leave_consumer("a heartbeat")
        elif sent == "0" and self._duplicate is not None:
            self._leave_copy(f"message {self._duplicate.sequence}, which was read before,")


def _stored_message(message: Msg) -> tuple[StoredMessage, int]:
    """Return a delivered message and its number among those of its consumer."""
    tokens = message.reply.split(".")
    at = 5 if len(tokens) == _PLAIN_ACK_TOKENS else 7
    sequence, at_ns = int(tokens[at]), int(tokens[at + 2])
    stored = StoredMessage(sequence, at_ns, message.subject, message.data)
    return stored, int(tokens[at + 1])
