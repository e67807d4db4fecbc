"""Serialises a projection's state to snapshot chunks, and back."""

from collections.abc import Iterator
from itertools import chain, takewhile
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from contracts.totals import encode_totals
from reader.core.projection import Projection
from reader.core.rows import State

_CHUNK_HOLDS: Final = 1_024
"""Writing or reading a chunk copies it several times, so no chunk may grow with the holds."""
_decode_holds: Final = msgpack.Decoder(list[bytes]).decode


def dump_state(projection: Projection) -> Iterator[bytes]:
    """Return the current state as chunks, which a thread may read while the projection advances."""
    state = State(
        projection.cursor,
        projection.at_ms,
        projection.memtable.fingerprints.key,
        projection.coordinated.unfinished_rows,
        [*projection.coordinated.branches.items()],
        projection.outboxes.states,
        assets={**projection.assets},
        transactions=[*projection.transactions.unfinished.values()],
        active_ms=projection.active_ms,
        recorded_totals=[*map(encode_totals, projection.recorded_totals)],
    )
    holds = projection.transactions.holds.packed()
    starts = range(0, len(holds) + _CHUNK_HOLDS, _CHUNK_HOLDS)  # an empty chunk ends them
    parts = chain([state], (holds[at : at + _CHUNK_HOLDS] for at in starts))
    return chain(map(msgpack.encode, parts), projection.accounts.dump_state())


def state_in(chunks: Iterator[bytes]) -> State:
    """Decode a snapshot. Raise msgspec.DecodeError if it has another format version."""
    state = msgpack.decode(next(chunks), type=State)
    holds = [*chain.from_iterable(takewhile(bool, map(_decode_holds, chunks)))]
    return replace(state, holds=holds, accounts=[*chunks])
