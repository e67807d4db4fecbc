"""Snapshots: the state of a partition at its journal's tip, as chunks of bytes and back.

A snapshot can always be made again from the journal, so one that this version can't read is not
used. The file around it guards its bytes (see `infra.storage.checked_file`).
"""

from collections.abc import Iterator
from itertools import chain

from msgspec import DecodeError, Struct, msgpack

from contracts.chain import Tip
from writer.core.fences import Fence, Fences
from writer.core.machine import Machine, Position


class Head(Struct, frozen=True, array_like=True, tag=7):
    """The first chunk: the place that the snapshot has in its journal.

    Increase the tag when any chunk changes: older snapshots are skipped then.
    """

    stream_sequence: int
    """Stream sequence of the tip's frame in the journal."""
    tip: Tip
    position: Position
    fences: tuple[Fence, ...]


def dump_state(machine: Machine, stream_sequence: int) -> Iterator[bytes]:
    """Return the machine's present state as chunks that are made later: see `Partition.dump_state`.

    Call it when all decisions are durable. stream_sequence is the place of the tip's frame in the
    journal's stream.
    """
    head = Head(stream_sequence, machine.tip, machine.position, machine.fences.dump_state())
    return chain([msgpack.encode(head)], machine.rules.dump_state())


def load_state(machine: Machine, chunks: Iterator[bytes]) -> Head:
    """Restore a fresh machine from a snapshot's chunks, and return their head.

    Raise msgspec.DecodeError if they are of another version.
    """
    try:
        head = msgpack.decode(next(chunks), type=Head)
        machine.rules.load_state(chunks)
    except StopIteration:  # no task that waits for a thread would ever get it
        raise DecodeError("the snapshot ends too early") from None
    machine.tip, machine.position = head.tip, head.position
    machine.fences = Fences(head.fences)
    return head
