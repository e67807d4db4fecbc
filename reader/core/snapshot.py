"""Serialises a projection's state to snapshot chunks, and back."""

from collections.abc import Iterator
from itertools import chain

from msgspec import msgpack
from msgspec.structs import replace

from contracts.totals import encode_totals
from reader.core.projection import Projection
from reader.core.rows import State


def dump_state(projection: Projection) -> Iterator[bytes]:
    """Return the current state as chunks, which a thread may read while the projection advances."""
    state = State(
        projection.cursor,
        projection.at_ms,
        projection.memtable.fingerprints.key,
        projection.coordinated.unfinished_rows,
        [*projection.coordinated.legs.items()],
        projection.outboxes.states,
        assets={**projection.assets},
        transactions=[*projection.transactions.unfinished.values()],
        holds=[*projection.transactions.holds],
        active_ms=projection.active_ms,
        recorded_totals=[*map(encode_totals, projection.recorded_totals)],
    )
    return chain(map(msgpack.encode, [state]), projection.accounts.dump_state())


def state_in(chunks: Iterator[bytes]) -> State:
    """Decode a snapshot. Raise msgspec.DecodeError if it has another format version."""
    return replace(msgpack.decode(next(chunks), type=State), accounts=[*chunks])
