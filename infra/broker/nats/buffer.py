"""The receive buffer of an ordered consumer, with gap detection and backpressure.

The buffer outlives the server-side push consumers that fill it. It requests a new consumer when a
message is lost in transit, or when the replica being read lacks messages. Two numbers tell these
cases apart. The *consumer sequence* counts what one consumer has sent, so a gap in it is a loss in
transit. A gap in only the *stream sequence* means that the replica lacks messages.

NATS's flow control lets each consumer run up to 32 MiB ahead, which is too much for a process that
replays many journals. So what arrives at a full buffer goes to its *overflow*, and the overflows of
a connection share a budget. Once the budget is used up, a buffer drops what arrives, and requests a
new consumer after its remaining messages have been read.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

import nats.errors

from infra.broker.nats.appends import NOTE
from infra.broker.nats.limits import ConsumerLimits
from infra.broker.nats.streams import from_sequence, from_time
from infra.broker.nats.wire import Client, Message
from infra.broker.port import (
    SELF_HEALING,
    BrokerError,
    FatalBrokerError,
    NotedMessage,
    StoredMessage,
)

_log = logging.getLogger(__name__)

_CHUNK_MESSAGES_MAX: Final = 64
_CHUNK_BYTES: Final = 1_024 * 1_024
"""A chunk ends with the message that reaches this size."""
_SHARED_BYTES_MAX: Final = 96 * 1_024 * 1_024
_MESSAGE_OVERHEAD_BYTES: Final = 400
"""Memory that a message takes besides its data."""

# A delivered message has its numbers in its reply subject, which has a plain and a long form:
#   $JS.ACK.stream.consumer.delivered.stream_seq.consumer_seq.time.pending
#   $JS.ACK.domain.account.stream.consumer.delivered.stream_seq.consumer_seq.time.pending…
_PLAIN_ACK_TOKENS: Final = 9
_PLAIN_STREAM_SEQ_AT: Final = 5
_LONG_STREAM_SEQ_AT: Final = 7


class OverflowBudget:
    """The bytes that the buffers of one connection may keep beyond their own limits."""

    def __init__(self) -> None:
        self.bytes_left = _SHARED_BYTES_MAX


class OrderedBuffer:
    """Gapless received messages, limited to `buffered_bytes_max` plus one message."""

    def __init__(
        self,
        client: Client,
        stream: str,
        budget: OverflowBudget,
        limits: ConsumerLimits,
        *,
        after: StoredMessage | None,
        may_rewind: bool,
    ) -> None:
        """Expect a message for every stream sequence, unless the stream may rewind."""
        self._client = client
        self._stream = stream
        self._bytes_max = limits.buffered_bytes_max
        self._replica_attempts_max = limits.replica_attempts_max
        self._may_rewind = may_rewind
        self.last = after
        """The last message that was received."""
        self._duplicate: StoredMessage | None = None
        """The message that a new consumer must deliver first, to prove that its replica has it."""
        self._consumer_sequence = 0
        """How many messages the current consumer has delivered without a gap."""
        self.needs_consumer = asyncio.Event()
        """Set when the current consumer must be replaced; its further messages are ignored."""
        self.has_replicas = True
        """Whether a new consumer may read another replica. Assumed until a server reports it."""
        self.replicas_skipped = 0
        """Replicas abandoned in a row because they lack a message."""
        self.gap_message = ""
        """What the first skipped replica lacked. `NatsConsumer` logs and clears it."""
        self._messages: deque[StoredMessage] = deque()
        """The accepted messages that wait to be read."""
        self._byte_count = 0
        """The size of the data in `_messages`."""
        self._arrived = asyncio.Event()
        """Wakes `chunks` after a new message, an error or `close`."""
        self._overflow: deque[Message] = deque()
        """What the consumer sent while the buffer was full. Flow control requests wait here too,
        without a response, which applies backpressure to NATS.
        """
        self._budget = budget
        self._is_dropping = False
        """Whether the current consumer has exceeded the budget, so its messages are ignored."""
        self._clock = asyncio.get_running_loop().time
        self.active_at_s = 0.0
        """Event loop time of the consumer's last activity."""
        self._active = asyncio.Event()
        """Set once anything has arrived from the current consumer."""
        self.error: BrokerError | None = None
        """Raised by the iteration once the buffer is empty."""
        self._is_closed = False

    def begin(self) -> dict[str, object]:
        """Expect a new consumer, and return the settings that say where it must start.

        A stream that may rewind is resumed by time. If the stream was recreated meanwhile, a
        consumer that resumed by sequence would deliver nothing until the new stream had reached
        that sequence. Any other stream is resumed at the last message, which is thus read again.
        """
        self._active.clear()
        self._clear_overflow()
        self._is_dropping = False
        self._consumer_sequence = 0
        self._duplicate = None if self._may_rewind else self.last
        if self.last is None:
            return from_sequence(1)
        if self._may_rewind:
            return from_time(self.last.at_ns + 1)
        return from_sequence(self.last.sequence)

    def note_activity(self) -> None:
        """Restart the heartbeat timeout: the consumer is alive, or can't deliver right now."""
        self.active_at_s = self._clock()

    async def is_active_within(self, timeout_s: float) -> bool:
        """Return whether anything arrives from the current consumer within the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._active.wait()
        return self._active.is_set()

    def fail(self, error: BrokerError) -> None:
        """End the iteration with an error."""
        self.error = error
        self._arrived.set()

    def close(self) -> None:
        """End the iteration."""
        self._is_closed = True
        self._clear_overflow()
        self._arrived.set()

    # --- read ---

    @property
    def count(self) -> int:
        """The number of messages that wait to be read."""
        return len(self._messages)

    @property
    def is_full(self) -> bool:
        """Whether messages must be read before more are received."""
        # After dropping messages, the buffer stays full until all that it kept has been read.
        if self._is_dropping and not self._overflow:
            return bool(self._messages)
        return self._byte_count >= self._bytes_max

    async def chunks(self) -> AsyncIterator[list[StoredMessage]]:
        """Yield chunks of messages as they arrive. See `Consumer`."""
        while True:
            while not self._messages:
                if self.error is not None:
                    raise self.error
                if self._is_closed:
                    return
                self._arrived.clear()
                await self._arrived.wait()
            # Remove only what is yielded now, so that breaking out of the loop loses nothing.
            chunk = self._take_chunk()
            self._refill()
            yield chunk
            if self._messages:
                await asyncio.sleep(0)  # let other tasks run during a long catch-up

    def _take_chunk(self) -> list[StoredMessage]:
        chunk: list[StoredMessage] = []
        size = 0
        while self._messages and len(chunk) < _CHUNK_MESSAGES_MAX and size < _CHUNK_BYTES:
            chunk.append(self._messages.popleft())
            size += len(chunk[-1].data)
        self._byte_count -= size
        return chunk

    def _refill(self) -> None:
        """Fill the room that a chunk has left: from the overflow, or else by a new consumer."""
        while self._overflow and not self.is_full:
            message = self._overflow.popleft()
            self._budget.bytes_left += _size_of(message)
            self._handle(message)
        if self._is_dropping and not self._messages:
            self.needs_consumer.set()

    def _clear_overflow(self) -> None:
        self._budget.bytes_left += sum(map(_size_of, self._overflow))
        self._overflow.clear()

    # --- received ---

    def receive(self, message: Message) -> None:
        """Take a stream message, heartbeat or flow control request of the current consumer."""
        if self._is_dropping or self._is_closed:
            return
        if not self._overflow and not self.is_full:
            self._handle(message)
        elif _size_of(message) <= self._budget.bytes_left:
            self._budget.bytes_left -= _size_of(message)
            self._overflow.append(message)
        else:
            self._is_dropping = True

    def _handle(self, message: Message) -> None:
        """Accept the next message of the stream, or request a new consumer if there is a gap."""
        self.note_activity()
        self._active.set()
        if not message.reply.startswith("$JS.ACK."):
            self._control(message)
            return
        stored, consumer_sequence = _stored_message(message)
        if consumer_sequence != self._consumer_sequence + 1:
            self._abandon_consumer(stored.sequence)
            return
        if self._duplicate is not None:
            self._check_duplicate(stored, self._duplicate)
            return
        expected = 1 if self.last is None else self.last.sequence + 1
        if self._may_rewind or stored.sequence == expected:
            self._accept(stored)
        else:
            self._abandon_replica(f"messages {expected} to {stored.sequence - 1}")

    def _check_duplicate(self, first: StoredMessage, duplicate: StoredMessage) -> None:
        """Skip a new consumer's first message if it is the expected duplicate."""
        if first.sequence == duplicate.sequence and first.at_ns == duplicate.at_ns:
            self._consumer_sequence = 1
            self._duplicate = None
        else:
            self._abandon_replica_without(duplicate)

    def _accept(self, stored: StoredMessage) -> None:
        self.replicas_skipped = 0
        self._consumer_sequence += 1
        self.last = stored
        self._messages.append(stored)
        self._byte_count += len(stored.data)
        self._arrived.set()

    def _abandon_consumer(self, noticed_at: int | str) -> None:
        """Request a new consumer after a loss in transit. Log the gap only once.

        `noticed_at` names what arrived after the gap: a stream sequence, or a heartbeat.
        """
        if not self.needs_consumer.is_set():
            _log.warning(
                "%s: messages before %s were lost in transit, reading them again",
                self._stream,
                noticed_at,
                extra=SELF_HEALING,
            )
        self.needs_consumer.set()

    def _abandon_replica_without(self, duplicate: StoredMessage) -> None:
        self._abandon_replica(f"message {duplicate.sequence}, which was read before,")

    def _abandon_replica(self, missing: str) -> None:
        """Request a consumer on another replica, or end the iteration after too many attempts.

        After a bit flip, nats-server may drop the rest of the damaged file, fetch only newer
        messages from its peers, and report itself healthy.
        """
        if self.needs_consumer.is_set() or self.error is not None:
            return
        self.replicas_skipped += 1
        gap_message = f"{self._stream}: {missing} can't be read from this server's copy"
        attempts_max = self._replica_attempts_max if self.has_replicas else 1
        if self.replicas_skipped >= attempts_max:
            self.fail(
                FatalBrokerError(
                    f"{gap_message}, tried {self.replicas_skipped} times: "
                    "the server lost stored messages. "
                    "Stop it and check its files, or restore the newest backup."
                )
            )
            return
        if self.replicas_skipped == 1:
            self.gap_message = gap_message
        self.needs_consumer.set()

    def _control(self, message: Message) -> None:
        """Respond to flow control, and compare the heartbeat's delivery count with ours."""
        # A flow control request has a reply subject. While the consumer waits for the response,
        # its heartbeats repeat that subject in a header.
        flow_control_subject = message.reply or message.header("Nats-Consumer-Stalled")
        if flow_control_subject:
            with suppress(nats.errors.Error):  # the next heartbeat asks again
                self._client.send(flow_control_subject)
        sent_count = message.header("Nats-Last-Consumer")
        if sent_count and int(sent_count) > self._consumer_sequence:
            self._abandon_consumer("a heartbeat")
        elif sent_count == "0" and self._duplicate is not None:
            # The consumer is idle and has sent nothing, so its replica ends before the duplicate.
            self._abandon_replica_without(self._duplicate)


def _size_of(message: Message) -> int:
    return len(message.data) + _MESSAGE_OVERHEAD_BYTES


def _stored_message(message: Message) -> tuple[StoredMessage, int]:
    """Return a delivered message and its consumer sequence."""
    tokens = message.reply.split(".")
    at = _PLAIN_STREAM_SEQ_AT if len(tokens) == _PLAIN_ACK_TOKENS else _LONG_STREAM_SEQ_AT
    sequence = int(tokens[at])
    consumer_sequence = int(tokens[at + 1])
    at_ns = int(tokens[at + 2])
    note = message.header(NOTE) if message.header_block else ""
    if note:
        return NotedMessage(sequence, at_ns, message.subject, message.data, note), consumer_sequence
    return StoredMessage(sequence, at_ns, message.subject, message.data), consumer_sequence
