"""The consumers of readers, which writers make for them.

NATS delivers a consumer's messages to any subject that its creator names, even if the creator may
not publish there. So a reader could fill journals or overwrite the slot map. Therefore readers ask
writers for consumers, and writers make only those that deliver to readers' inboxes.
"""

from typing import Annotated, Final

import msgspec

from contracts.subjects import (
    JOURNAL_STREAM_PREFIX,
    READERS_INBOX,
    WRITER_QUEUE,
    consumer_subject,
)
from infra.broker.nats.messages import NatsMessages
from infra.broker.nats.push_consumer import REQUEST_S, consumer_request
from infra.broker.port import NoResponseError

_Stream = Annotated[str, msgspec.Meta(pattern=rf"^{JOURNAL_STREAM_PREFIX}[0-9]+\Z")]
_Name = Annotated[str, msgspec.Meta(pattern=r"^[0-9A-Za-z_-]+\Z")]
_Inbox = Annotated[str, msgspec.Meta(pattern=rf"^{READERS_INBOX[:-1]}(\.[0-9A-Za-z_-]+)+\Z")]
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


async def make_consumers_for_readers(broker: NatsMessages) -> None:
    """Answer readers' requests for consumers until the connection is closed."""

    async def make(data: bytes) -> bytes | None:
        try:
            asked = _DECODER.decode(data)
        except msgspec.DecodeError as error:
            rejection = f"This is no request of a reader: {error}"
            return msgspec.json.encode({"error": {"description": rejection}})
        stream, config = asked.stream_name, asked.config
        body = consumer_request(stream, config.name, config.deliver_subject, config.opt_start_seq)
        subject = f"$JS.API.CONSUMER.CREATE.{stream}.{config.name}"
        try:
            return await broker.request(subject, msgspec.json.encode(body), timeout_s=REQUEST_S)
        except NoResponseError:
            return None  # the reader asks again

    await broker.serve(consumer_subject("*"), make, queue=WRITER_QUEUE)
