"""Status reports that writers, readers and proxies serve on `subjects.status_subject`."""

from typing import Final

import msgspec
from msgspec import Struct

from contracts.messages.frames import DECODE_ERRORS


class WriterPartition(Struct, frozen=True):
    """A partition that a writer leads."""

    partition: int
    epoch: int
    sequence: int
    """Sequence of the last event that is known to be durable."""
    accounts: int
    unfinished: int
    """Transfers to other partitions that started here and have no outcome yet."""
    oldest_started_at_ms: int
    """Start of the oldest unfinished transfer, Unix ms; 0 if there is none."""
    tip_hash: str
    """Hash of the frame of `sequence`, hexadecimal."""
    full: list[tuple[int, bool]] = []
    """Destinations at capacity, to which no more transfers can start: (payee's partition, whether
    the protocol needs the coordinator).
    """


class WriterCoordinator(Struct, frozen=True):
    """A coordinator that a writer leads."""

    name: str
    epoch: int
    sequence: int
    unfinished: int
    oldest_started_at_ms: int


class WriterStatus(Struct, frozen=True, tag="writer"):
    """A writer process, the partitions it leads, and those for which it is a hot standby."""

    id: str
    partitions: list[WriterPartition]
    coordinators: list[WriterCoordinator]
    serves: list[int] = []
    """The account partitions that it is configured to serve."""
    standing_by: list[int] = []
    """Partitions whose journals the writer has read to the end."""
    quarantined: list[int] = []
    """Partitions that the writer can't lead until an operator intervenes. Its log says why."""
    nats_errors: list[str] = []
    """Faults of NATS servers, one sentence each, for an operator."""
    clock_error: str = ""
    """Fault of the clock that timestamps new events, as a sentence for an operator, or empty."""
    memory_percent: int = 0
    """Memory in use, as a percentage of the process's limit."""


class ReaderPartition(Struct, frozen=True):
    """A partition whose journal a reader consumes."""

    partition: int
    sequence: int
    """Sequence of the last event that was projected and pushed."""
    stored_sequence: int
    """Sequence of the last event in the reader's store."""
    lag_frames: int
    """Frames that were received and are not projected yet."""
    accounts: int
    tip_hash: str
    """Hash of the frame of `sequence`, hexadecimal."""
    unchained_frames: int = 0
    """Frames that this reader has skipped since startup because they don't extend the chain."""


class ReaderStatus(Struct, frozen=True, tag="reader"):
    """A reader process and the partitions it consumes."""

    id: str
    partitions: list[ReaderPartition]
    memory_percent: int = 0
    """Memory in use, as a percentage of the process's limit."""
    serves: list[int] = []
    """The partitions that it is configured to serve, including those it has not caught up with."""


class ProxyStatus(Struct, frozen=True, tag="proxy"):
    """A proxy process, and how many transfers it has responded to since startup."""

    id: str
    completed: int
    rejected: int
    latency_counts: list[int]
    """Latency histogram: responses per bucket (`proxy.responses.metrics`)."""


ServiceStatus = WriterStatus | ReaderStatus | ProxyStatus

_DECODER: Final[msgspec.json.Decoder[ServiceStatus]] = msgspec.json.Decoder(ServiceStatus)


def encode_status(status: ServiceStatus) -> bytes:
    """Return a report as JSON, so that an operator can read it with any NATS client."""
    return msgspec.json.encode(status)


def decode_status(data: bytes) -> ServiceStatus:
    """Decode a status report. Raise msgspec.DecodeError if it is malformed."""
    try:
        return _DECODER.decode(data)
    except DECODE_ERRORS as error:
        raise msgspec.DecodeError(str(error)) from error
