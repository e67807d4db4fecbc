"""In-memory streams that behave like JetStream's.

An append is conditional on the stream's last sequence, counting appends that are not durable yet.
It becomes durable, then readable, and is then acknowledged. A crash loses memory streams or their
tails; a journal loses only appends that were never acknowledged. A replicated journal may have
a server that lags, which reports an old end and delays its consumers.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from contracts.subjects import JOURNAL_STREAM_PREFIX, SLOT_MAP_SUBJECT, WALLET_STREAM
from infra.broker.port import (
    AppendRejectedError,
    BrokerError,
    Extent,
    JournalLostError,
    JournalTruncatedError,
    NotAcceptedError,
    NotedMessage,
    StoredMessage,
)
from simulation.broker.link import DelayedActions, NetworkModel

Settle = Callable[[int | BrokerError], None]

_SILENCE_S: Final = 1.0
"""How long a consumer takes to notice that its stream is gone."""


class StreamConsumer(Protocol):
    """A consumer of a stream."""

    def deliver(self) -> None:
        """Deliver new messages."""
        ...

    def rewind(self) -> None:
        """Reattach after the stream has lost messages."""
        ...

    def miss_heartbeats(self, stream: Stream) -> None:
        """Let the client notice that a stream is silent, if it is still attached to that one."""
        ...


@dataclass(eq=False)
class Lag:
    """A server that believes it leads a stream, and stores nothing after `end`."""

    end: int
    consumers: list[StreamConsumer]
    """Those that read its replica."""
    acknowledgements: list[Callable[[], None]] | None
    """If it is the leader, those that it owes. A deposed leader gets no appends: None."""
    is_asked: Callable[[], bool]
    """Decides whether its response to a request is the first."""


@dataclass(eq=False)
class Stream:
    """One stream. Its messages are numbered from 1 without gaps."""

    name: str
    subjects: tuple[str, ...]
    disk: DelayedActions
    """Appends that are not durable yet, in order."""
    messages: list[StoredMessage] = field(default_factory=list)
    first: int = 1
    """Sequence of the first message that clients get. Those before stay here for audits."""
    consumers: list[StreamConsumer] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    committed: int = 0
    """Sequence of the last conditional append that became durable."""
    lag: Lag | None = None
    expired: int = 0
    """Sequence of the last message that a queue has deleted because of its age."""
    is_away: bool = False
    """Whether the only server of this queue is isolated or paused."""

    def messages_after(self, sequence: int) -> list[StoredMessage]:
        """Return the messages after a sequence; for a bucket (no subjects), each key's last one."""
        messages = self.messages[max(sequence, self.expired) :]
        if self.subjects:
            return messages
        last = {message.subject: message for message in messages}
        return sorted(last.values(), key=lambda message: message.sequence)

    def sequence_at(self, at_ns: int) -> int:
        """Return the sequence before the first message that was stored after a time."""
        later = (each.sequence - 1 for each in self.messages if each.at_ns > at_ns)
        return next(later, len(self.messages))

    def reject_truncated(self, sequence: int) -> None:
        """Raise JournalTruncatedError if a message was moved to the archive."""
        if sequence < self.first:
            raise JournalTruncatedError(self.name)

    def notify(self) -> None:
        """Wake all tasks that wait for a change."""
        self.changed.set()
        self.changed = asyncio.Event()

    def holds(self, message: StoredMessage) -> bool:
        """Return whether the stream has a message, which sequence and time identify.

        A bucket has only the last value of each key.
        """
        self.reject_truncated(message.sequence)
        there = self.messages[message.sequence - 1 : message.sequence]
        if not there or there[0].at_ns != message.at_ns:
            return False
        later = self.messages[message.sequence :]
        return bool(self.subjects) or all(each.subject != message.subject for each in later)


class JetStream:
    """All streams of a server."""

    def __init__(self, now_ns: Callable[[], int], network_model: NetworkModel | None) -> None:
        self.now_ns = now_ns
        self.network_model = network_model
        self.generation = 0
        """If set, tells servers apart in an archive, like the streams' creation time."""
        self.is_replicated = False
        self.streams: dict[str, Stream] = {}
        self.on_stored: Callable[[Stream, StoredMessage], None] | None = None
        """Called with every stored message, before any consumer gets it."""
        self._subjects: dict[str, tuple[str, ...]] = {}
        self._by_subject: dict[str, Stream] = {}
        self.leaderless: set[str] = set()
        """Queues that accept nothing now, like streams without a leader."""

    def add_stream(self, name: str, *subjects: str, first: int = 1) -> None:
        """Create a stream with these subjects and this first sequence, unless there is one."""
        self._subjects[name] = subjects
        if name not in self.streams:
            stream = self.streams[name] = Stream(name, subjects, DelayedActions(self.network_model))
            self._by_subject.update(dict.fromkeys(subjects, stream))
            stream.first = first
            stream.messages += (StoredMessage(each, 0, "", b"") for each in range(1, first))

    def lose_stream(self, name: str) -> None:
        """Delete a stream, as a server restart does to memory streams."""
        stream = self.streams.pop(name)
        for subject in stream.subjects:
            del self._by_subject[subject]
        stream.notify()

    def restore(self, name: str, *, discard: bool = False) -> None:
        """Recreate a stream that existed before. See `Broker.restore_queue`."""
        old = self.streams.get(name)
        if old is not None and self.is_replicated and (old.is_away or discard):
            self.lose_stream(name)
            self.fall_silent(old)
        if name not in self.streams:
            self.add_stream(name, *self._subjects[name])

    def fall_silent(self, stream: Stream) -> None:
        """Let a stream's consumers miss its heartbeats."""
        for consumer in stream.consumers:
            asyncio.get_running_loop().call_later(_SILENCE_S, consumer.miss_heartbeats, stream)

    def lose_tail(self, name: str, count: int) -> None:
        """Delete the last messages of a stream, whose sequences will be used again."""
        stream = self.streams[name]
        del stream.messages[len(stream.messages) - count :]
        for consumer in list(stream.consumers):
            consumer.rewind()
        stream.notify()

    @property
    def is_wallet(self) -> bool:
        """Whether there is a slot map, so that no journal may be missing."""
        return self.value(WALLET_STREAM, SLOT_MAP_SUBJECT) is not None

    def stream(self, name: str) -> Stream:
        """Return the stream.

        If there is none, raise JournalLostError for a lost journal, and otherwise BrokerError.
        """
        if name not in self.streams:
            if self.is_wallet and name.startswith(JOURNAL_STREAM_PREFIX):
                raise JournalLostError(name)
            raise BrokerError(f"{name}: stream not found")
        return self.streams[name]

    def stored_message(self, name: str, sequence: int) -> StoredMessage | None:
        """Return a message of a stream, None if there is none.

        Raise JournalTruncatedError if the stream has truncated it.
        """
        stream = self.stream(name)
        if not stream.expired < sequence <= len(stream.messages):
            return None
        stream.reject_truncated(sequence)
        return stream.messages[sequence - 1].without_note()

    def extent(self, name: str) -> Extent:
        """Return which messages a stream has."""
        stream = self.stream(name)
        last = stream.lag.end if stream.lag and stream.lag.is_asked() else len(stream.messages)
        messages = stream.messages[stream.first - 1 : last]
        return Extent(
            stream.first,
            last,
            sum(len(each.data) for each in messages),
            messages[-1].at_ns - messages[0].at_ns if messages else 0,
            may_truncate=True,
            archived_as=f"{name}-{self.generation}" if self.generation else name,
            is_replicated=self.is_replicated,
        )

    def end_lag(self, name: str) -> None:
        """Let a stream's lagging server catch up."""
        stream = self.streams[name]
        lag, stream.lag = stream.lag, None
        for consumer in list(stream.consumers):
            consumer.deliver()
        for acknowledge in (lag and lag.acknowledgements) or ():
            acknowledge()

    def truncate(self, name: str, first: int) -> None:
        """Hide a journal's messages before sequence `first`."""
        stream = self.stream(name)
        stream.first = max(stream.first, first)

    def crash(self, memory_streams: Iterable[str], network_model: NetworkModel) -> None:
        """Lose the data that the network model dictates. Cut the server's connections first."""
        for stream in list(self.streams.values()):
            stream.disk.close(network_model.survivors(len(stream.disk)))
            stream.disk.finish()
            stream.disk = DelayedActions(self.network_model)
        for name in memory_streams:
            if name in self.streams:
                self._lose_some(name, network_model)

    def _lose_some(self, name: str, network_model: NetworkModel) -> None:
        count = len(self.streams[name].messages)
        left = network_model.queue_survivors(count)
        if left is None:
            self.lose_stream(name)
        else:
            self.lose_tail(name, count - left)

    def store(self, subject: str, data: bytes) -> None:
        """Store a published message if a stream accepts it."""
        stream = self._accepting_stream(subject)
        if stream is None:
            return
        if stream.disk:  # NATS assigns an append's sequence as it checks the condition
            stream.disk.push(0.0, self._store, stream, subject, data)
        else:
            self._store(stream, subject, data)

    def _accepting_stream(self, subject: str) -> Stream | None:
        """Return the stream that accepts messages on a subject now, if there is one."""
        stream = self._by_subject.get(subject)
        if stream is None or stream.is_away or stream.name in self.leaderless:
            return None
        return stream

    def put(self, name: str, subject: str, data: bytes, expected: int | None) -> int:
        """Store the value of a bucket's key, and return its revision.

        Raise AppendRejectedError if the current value doesn't have the expected revision.
        """
        stream = self.stream(name)
        if expected is not None:
            found = self.value(name, subject)
            current = 0 if found is None else found.sequence
            if current != expected:
                raise AppendRejectedError(f"{subject}: revision {current}, not {expected}")
        return self._store(stream, subject, data).sequence

    def value(self, name: str, subject: str) -> StoredMessage | None:
        """Return the current value of a bucket's key, None without one."""
        messages = self.streams[name].messages if name in self.streams else []
        return next((each for each in reversed(messages) if each.subject == subject), None)

    def offer(self, subject: str, data: bytes) -> None:
        """Store a published message. Raise NotAcceptedError if no stream accepts it."""
        if self._accepting_stream(subject) is None:
            raise NotAcceptedError(f"no stream accepts {subject}")
        self.store(subject, data)

    def append(self, subject: str, data: bytes, note: str, expected: int, settle: Settle) -> None:
        """Store a message if the stream ends at the expected sequence.

        Call `settle` immediately with a rejection, or with the new sequence once the message is
        durable.
        """
        stream = self._by_subject.get(subject)
        if stream is None:
            settle(AppendRejectedError(f"no stream stores {subject}"))
            return
        last = len(stream.messages) + len(stream.disk)
        if last != expected:
            settle(AppendRejectedError(f"{subject}: last sequence {last}, not {expected}"))
            return
        disk_s = 0.0 if self.network_model is None else self.network_model.disk_s()
        stream.disk.push(disk_s, self._make_durable, stream, subject, data, note, settle)

    def _make_durable(
        self, stream: Stream, subject: str, data: bytes, note: str, settle: Settle
    ) -> None:
        message = self._store(stream, subject, data, note)
        stream.committed = message.sequence
        if stream.lag and stream.lag.acknowledgements is not None:
            stream.lag.acknowledgements.append(partial(settle, message.sequence))
        elif self.network_model is None or not self.network_model.loses_acknowledgement():
            settle(message.sequence)

    def _store(self, stream: Stream, subject: str, data: bytes, note: str = "") -> StoredMessage:
        fields = len(stream.messages) + 1, self.now_ns(), subject, data
        message = NotedMessage(*fields, note) if note else StoredMessage(*fields)
        stream.messages.append(message)
        if self.on_stored is not None:
            self.on_stored(stream, message)
        for consumer in list(stream.consumers):
            if stream.lag is None or consumer not in stream.lag.consumers:
                consumer.deliver()
        stream.notify()
        return message
