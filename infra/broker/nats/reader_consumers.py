"""Writers create JetStream consumers on behalf of readers.

NATS delivers a consumer's messages to any subject that its creator names, even one that the creator
may not publish to. A reader that could create consumers could thus fill journals or overwrite the
slot map. So readers request consumers from writers, which create only those that deliver to a
reader's inbox.
"""

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from contracts.subjects import (
    JOURNAL_STREAM_PREFIX,
    READERS_INBOX,
    WRITER_QUEUE,
    consumer_subject,
    journal_stream,
)
from infra.broker.nats.messages import NatsMessages
from infra.broker.nats.push_consumer import REQUEST_S, consumer_request
from infra.broker.nats.streams import from_sequence
from infra.broker.port import NoResponseError

_INBOX_PREFIX: Final = READERS_INBOX.removesuffix(".")

# Decoding a request validates it against these types.
_Stream = Annotated[str, msgspec.Meta(pattern=rf"^{JOURNAL_STREAM_PREFIX}[0-9]+\Z")]
_Name = Annotated[str, msgspec.Meta(pattern=r"^[0-9A-Za-z_-]+\Z")]
_Inbox = Annotated[str, msgspec.Meta(pattern=rf"^{_INBOX_PREFIX}(\.[0-9A-Za-z_-]+)+\Z")]
_Sequence = Annotated[int, msgspec.Meta(ge=1)]


class _Config(msgspec.Struct):
    name: _Name
    deliver_subject: _Inbox
    opt_start_seq: _Sequence


class _Request(msgspec.Struct):
    """The part of a request that a reader may choose."""

    stream_name: _Stream
    config: _Config


_DECODER: Final = msgspec.json.Decoder(_Request)


async def serve_reader_consumers(broker: NatsMessages, partitions: Iterable[int]) -> None:
    """Serve readers' requests for consumers of these partitions until the connection is closed.

    Requests for other partitions go to their own writers, so no group depends on another.
    """

    async def create_consumer(data: bytes) -> bytes | None:
        try:
            request = _DECODER.decode(data)
        except msgspec.DecodeError as error:
            rejection = f"Invalid consumer request from a reader: {error}"
            return msgspec.json.encode({"error": {"description": rejection}})
        # Only the validated fields are copied into the request that goes to NATS.
        stream = request.stream_name
        config = request.config
        start = from_sequence(config.opt_start_seq)
        body = consumer_request(stream, config.name, config.deliver_subject, start)
        subject = f"$JS.API.CONSUMER.CREATE.{stream}.{config.name}"
        try:
            return await broker.request(subject, msgspec.json.encode(body), timeout_s=REQUEST_S)
        except NoResponseError:
            return None  # the reader retries

    for partition in partitions:
        subject = consumer_subject(journal_stream(partition))
        await broker.serve(subject, create_consumer, queue=WRITER_QUEUE)
