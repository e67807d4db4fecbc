"""Status reports that writers, readers and proxies give on `subjects.status_subject`."""

from typing import Final

import msgspec
from msgspec import Struct

from contracts.messages.frames import UNREADABLE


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
    """Destinations to which no further transfer can start: the payee's partition, and whether the
    way needs the coordinator."""


class WriterCoordinator(Struct, frozen=True):
    """A coordinator that a writer leads."""

    name: str
    epoch: int
    sequence: int
    unfinished: int
    oldest_started_at_ms: int


class WriterStatus(Struct, frozen=True, tag="writer"):
    """A writer process, the partitions that it leads, and those that it could lead at once."""

    id: str
    partitions: list[WriterPartition]
    coordinators: list[WriterCoordinator]
    standing_by: list[int] = []
    """Partitions whose journals the writer has read to the end."""
    rejected: list[int] = []
    """Partitions that the writer can't lead until a person has acted. Its log says why."""
    nats_faults: list[str] = []
    """Faults of NATS servers, each a sentence for an operator."""
    clock_fault: str = ""
    """Fault of the clock that dates new events, in a sentence for an operator; else empty."""
    memory_percent: int = 0
    """Used part of the memory that the process may use."""


class ReaderPartition(Struct, frozen=True):
    """A partition that a reader follows."""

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
    """Frames that this reader dropped since its start because they don't follow the chain."""


class ReaderStatus(Struct, frozen=True, tag="reader"):
    """A reader process and the partitions it follows."""

    id: str
    partitions: list[ReaderPartition]
    memory_percent: int = 0
    """Used part of the memory that the process may use."""


class ProxyStatus(Struct, frozen=True, tag="proxy"):
    """A proxy process, and how many transfers it has answered since its start."""

    id: str
    completed: int
    rejected: int
    latency_counts: list[int]
    """Number of answers in each class of latency (`proxy.responses.metrics`)."""


ServiceStatus = WriterStatus | ReaderStatus | ProxyStatus

_DECODER: Final[msgspec.json.Decoder[ServiceStatus]] = msgspec.json.Decoder(ServiceStatus)


def encode_status(status: ServiceStatus) -> bytes:
    """Return a report as JSON, so that an operator can read it with any NATS client."""
    return msgspec.json.encode(status)


def decode_status(data: bytes) -> ServiceStatus:
    """Return the report in a reply. Raise msgspec.DecodeError if there is none."""
    try:
        return _DECODER.decode(data)
    except UNREADABLE as error:
        raise msgspec.DecodeError(str(error)) from error
