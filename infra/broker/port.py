"""The broker as the services see it, and the faults it may raise.

BrokerError
├── Disconnected   nothing was sent
├── AppendRejectedError  a server rejected an append: the stream does not end where the sender thought
├── AppendTimeoutError  no answer: the append may be stored or not; read the stream to find out
├── NotAcceptedError       nothing was stored: no stream accepts that subject now
├── NoResponseError     no answer to a request came in time
└── FatalBrokerError    the server can't be trusted with a journal; a restart won't help
    ├── JournalLostError       a journal of an existing wallet is gone
    └── JournalTruncatedError  NATS no longer has the wanted messages, and no archive is known
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, Protocol

from msgspec import Struct

APPEND_S_MAX: Final = 2.5
"""Default timeout of an append. It is longer than a healthy disk stalls."""


class BrokerError(Exception):
    """An operating failure between this process and the broker."""


class DisconnectedError(BrokerError):
    """There is no connection now. Nothing was sent."""


class AppendRejectedError(BrokerError):
    """A server rejected the message (wrong expected sequence, full, …) and stored nothing.

    It may have been the stream's former leader, while the present one did store the message.
    """


class AppendTimeoutError(BrokerError):
    """The append was not answered in time. Only reading the stream tells if it is stored."""


class NotAcceptedError(BrokerError):
    """No stream accepts the message now, as during an election. Nothing is stored."""


class NoResponseError(BrokerError):
    """A request was not answered in time, or has no subscriber."""


class FatalBrokerError(BrokerError):
    """The server or its streams are not fit for a ledger. The message says what to do."""


class StoredMessage(Struct, frozen=True, array_like=True):
    """One message of a stream."""

    sequence: int
    """Stream sequence, from 1."""
    at_ns: int
    """The broker's timestamp, Unix ns. With the sequence it identifies the message."""
    subject: str
    """The broker checks who may publish there, so it tells a writer's frame from a proxy's."""
    data: bytes


class JournalLostError(FatalBrokerError):
    """A journal of an existing wallet is gone. It is not created again, which would hide that."""

    def __init__(self, stream: str) -> None:
        super().__init__(
            f"The journal {stream} is gone from the broker, though the wallet exists. Nothing was"
            " written. Stop the broker, and restore that stream from a copy of its store, or the"
            " wallet from a backup."
        )


class JournalTruncatedError(FatalBrokerError):
    """Old messages of a journal were moved to the archive."""

    def __init__(self, stream: str) -> None:
        super().__init__(
            f"NATS no longer has the beginning of the journal {stream}, and no archive that can be"
            " read here has it. Let EWALLET_ARCHIVE name its two folders, and mount their disks."
        )


class Extent(Struct, frozen=True):
    """The messages that a stream has now."""

    first: int
    """Stream sequence of the first one."""
    last: int
    """Stream sequence of the last one, 0 if the stream never had a message."""
    byte_count: int
    covers_ns: int
    """Time between the first and the last one."""
    may_truncate: bool
    """Whether the stream was made so that `shorten` works."""
    archived_as: str
    """Name of its folders in the archive. No other stream ever has the same."""
    has_lost: bool = False
    """Whether messages are missing, and no other server has a copy of the stream."""


class Consumer(Protocol):
    """An ordered, gapless reading of one stream that survives reconnects."""

    def __aiter__(self) -> AsyncIterator[list[StoredMessage]]:
        """Yield messages in order, some dozens at a time, never an empty list.

        The iteration survives disconnects. If a loop is left, the next one continues where it was.
        """
        ...

    @property
    def backlog(self) -> int:
        """Messages that were received and not yielded yet."""
        ...

    async def close(self) -> None:
        """Stop, and end the iteration."""
        ...


class SubjectSubscription(Protocol):
    """A handler's subscription to one subject."""

    async def end(self) -> None:
        """Unsubscribe. The handler may still get messages that have already arrived."""
        ...


class Broker(Protocol):
    """One connection to the broker."""

    async def publish(self, subject: str, data: bytes) -> None:
        """Send a message without waiting. Raise Disconnected rather than send it later."""
        ...

    async def offer(self, subject: str, data: bytes) -> None:
        """Send a message to a stream, and return when it is stored.

        Raise Disconnected or NotAcceptedError if it is not stored, NoResponseError if that is unknown.
        """
        ...

    async def append(
        self, subject: str, data: bytes, *, expected_last_sequence: int
    ) -> asyncio.Future[int]:
        """Send a message to a stream now, and return the future sequence of the durable message.

        Messages are sent in the order of the calls. The call raises Disconnected. The future raises
        AppendRejectedError or AppendTimeoutError, after APPEND_S_MAX at the latest unless the connection has
        another timeout.
        """
        ...

    async def provide_streams(self, partition_count: int) -> None:
        """Create what is missing of journals, queues, and the buckets of keys.

        A wallet exists once it has a slot map. From then on a missing journal is lost, and not
        created again. Raise FatalBrokerError if a stream is misconfigured.
        """
        ...

    async def restore_queue(self, stream: str) -> None:
        """Create a queue of `provide_streams` again if it vanished with its server."""
        ...

    async def put(
        self,
        subject: str,
        data: bytes,
        *,
        expected_revision: int | None = None,
        lasts_s: int | None = None,
    ) -> int:
        """Store a lease, the slot map or another value under its key. Return the revision.

        After `lasts_s` the broker may delete it. With `expected_revision`, store it only if the
        key's present value has that revision (0: if there is no value). Raise AppendRejectedError if not,
        NoResponseError if it is unknown whether the value is stored.
        """
        ...

    async def value(self, subject: str) -> StoredMessage | None:
        """Return the present value of a key in the wallet's bucket, None without one.

        Its sequence is its revision.
        """
        ...

    async def follow(
        self, stream: str, *, after: StoredMessage | None, may_rewind: bool = False
    ) -> Consumer:
        """Read a stream in order, from its start or after a message.

        After a crash, a stream in memory may lack messages that were read before, and use their
        sequences again. With `may_rewind` such a stream is read from its start. Without it, the
        iteration raises FatalBrokerError. Only streams of `provide_streams` may rewind.
        """
        ...

    async def last_sequence(self, stream: str) -> int:
        """Return the sequence of a stream's last message, as its leader knows it.

        It is 0 if the stream never had a message. Raise JournalLostError.
        """
        ...

    async def extent(self, stream: str) -> Extent:
        """Return which messages a stream has, as its leader knows it. Raise JournalLostError."""
        ...

    async def truncate(self, stream: str, first: int) -> None:
        """Delete all messages of a journal before a stream sequence, for good.

        The archive must hold them, and the message at that sequence too.
        """
        ...

    async def stored_message(self, stream: str, sequence: int) -> StoredMessage | None:
        """Return one message from the stream's leader, None if the stream does not have it."""
        ...

    async def subscribe(
        self, subject: str, handler: Callable[[bytes], None]
    ) -> SubjectSubscription:
        """Call the handler with each message, in order, until the subscription ends.

        `closed` raises what a handler raises, so that a bug ends the process.
        """
        ...

    async def serve(
        self, subject: str, handler: Callable[[bytes], Awaitable[bytes | None]], *, queue: str = ""
    ) -> SubjectSubscription:
        """Answer proxies' requests, many at a time, until the subscription ends.

        With a queue group, each request goes to one member. If the handler returns None, no answer
        is sent.
        """
        ...

    async def request(self, subject: str, data: bytes, *, timeout_s: float) -> bytes:
        """Return the first answer. Raise NoResponseError."""
        ...

    async def request_all(self, subject: str, data: bytes, *, timeout_s: float) -> list[bytes]:
        """Return all answers that come within the time."""
        ...

    async def close(self) -> None:
        """Flush all messages, and disconnect."""
        ...

    @property
    def is_connected(self) -> bool:
        """Whether a message could be sent now."""
        ...

    async def connected(self) -> None:
        """Return when a message can be sent: at once, or after the reconnect."""
        ...

    async def closed(self) -> None:
        """Return when the connection is closed for good. Raise what a handler raised."""
        ...
