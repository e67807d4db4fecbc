"""Serialises a projection's state to snapshot chunks, and back."""

from collections.abc import Iterator, Sequence
from itertools import chain, takewhile
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from contracts.totals import encode_totals
from reader.core.holds import add_binding_flag
from reader.core.lineage import Cursor
from reader.core.projection import Projection
from reader.core.rows import State

_CHUNK_ITEMS: Final = 1_024
"""Writing or reading a chunk copies it several times, so no chunk may grow with the state."""
_decode_holds: Final = msgpack.Decoder(list[bytes]).decode
_decode_memos: Final = msgpack.Decoder(list[tuple[int, str]]).decode
_decode_anchors: Final = msgpack.Decoder(list[Cursor]).decode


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
        lineage=projection.lineage,
        holds_have_binding_flag=True,
        anchors=(),
    )
    holds = projection.transactions.holds.packed()
    memos = [*projection.directory.memos.items()]
    anchors = [*projection.anchors.cursors]
    parts = chain([state], _chunks_of(holds), _chunks_of(memos), _chunks_of(anchors))
    return chain(map(msgpack.encode, parts), projection.accounts.dump_state())


def _chunks_of(items: Sequence[object]) -> Iterator[Sequence[object]]:
    starts = range(0, len(items) + _CHUNK_ITEMS, _CHUNK_ITEMS)  # an empty chunk ends them
    return (items[at : at + _CHUNK_ITEMS] for at in starts)


def state_in(chunks: Iterator[bytes]) -> State:
    """Decode a snapshot. Raise msgspec.DecodeError if it has another format version."""
    state = msgpack.decode(next(chunks), type=State)
    holds = [*chain.from_iterable(takewhile(bool, map(_decode_holds, chunks)))]
    if not state.holds_have_binding_flag:
        holds = [*map(add_binding_flag, holds)]
    memos = [*chain.from_iterable(takewhile(bool, map(_decode_memos, chunks)))]
    anchors = []
    if state.anchors is not None:
        anchors = [*chain.from_iterable(takewhile(bool, map(_decode_anchors, chunks)))]
    return replace(state, holds=holds, account_memos=memos, anchors=anchors, accounts=[*chunks])
