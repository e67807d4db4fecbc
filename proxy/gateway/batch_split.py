"""Split a batch into lanes and frames for the writers, and collect its outcomes. Pure.

A lane holds the transfers that can share a frame. A batch frame stores its transfers as columns.
They have one currency, and their payers are in one partition.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from math import ceil
from typing import Final, NamedTuple

import numpy as np
from msgspec.msgpack import Encoder

from contracts.arrays import Mask, Numbers
from contracts.coordination import COORDINATED, Coordination
from contracts.limits import (
    BATCH_FRAME_BYTES_MAX,
    BATCH_FRAME_TRANSFERS_MAX,
    COMMAND_FRAME_COMMANDS_MAX,
)
from contracts.messages.batches import (
    COMPLETED,
    DEFERRED,
    DUPLICATE,
    SENT,
    TransferBatch,
    indexes_in,
)
from contracts.messages.frames import COMMAND_FRAME, TRANSFER_BATCH, CommandFrame
from contracts.messages.results import BatchResult, Result
from contracts.slot_map import SlotMap
from proxy.gateway.admission import Admission
from proxy.problems import BY_REJECTION
from proxy.requests.columns import Transfers
from proxy.responses.outcomes import PENDING, Codes, code_of

Frame = TransferBatch | CommandFrame
Part = tuple[Numbers, Frame]
"""The request indexes of some transfers, and the frame that carries them."""

BATCH_FRAME_TRANSFERS_MIN: Final = 32
"""Fewer transfers are cheaper to send as individual commands."""

COMMAND_FRAME_TRANSFERS_MAX: Final = COMMAND_FRAME_COMMANDS_MAX // 4
"""Individual commands per frame."""

_FRAME_BYTES_MAX: Final = BATCH_FRAME_BYTES_MAX - 9
"""Leaves 1 byte for the message prefix, and up to 8 for the first request number."""
_FILL_FACTOR: Final = 0.95
"""Leaves slack in a frame whose size is estimated, because transfers differ in size."""
_ENCODER: Final = Encoder()

_CODES: Final = bytes((COMPLETED, SENT, DEFERRED, *BY_REJECTION))


class Lane(NamedTuple):
    """Transfers of one lane that are sent together."""

    partition: int
    """The payers' partition."""
    remote_partition: int | None
    """The payees' partition, if these are cross-partition transfers as individual commands."""
    rows: Numbers
    parts: Iterable[Part]
    """The frames for `rows`, built on demand."""
    frame_of: Callable[[Numbers], Frame]
    """Builds the frame for some of the transfers of one part."""


class Lanes:
    """The lanes of one batch: one per partition of the payer and currency.

    Only the default protocol has a columnar form. The cross-partition transfers of the others are
    individual commands, with one lane per route.
    """

    def __init__(self, transfers: Transfers, slots: SlotMap, sender_id: str) -> None:
        self._transfers = transfers
        self._sender_id = sender_id
        self._partition_count = slots.partition_count
        self.partitions = np.zeros(len(transfers.account_ids), np.int64)
        """The partition of each account."""
        if slots.partition_count > 1:
            self.partitions = slots.partitions_of(transfers.account_ids.astype(np.bytes_))
        self._payers = self.partitions[transfers.payers]
        self._payees = self.partitions[transfers.payees]
        self.is_local: Final[Mask] = self._payers == self._payees
        """For each transfer, whether its payer and payee are in one partition."""
        self._is_individual = ~self.is_local & (transfers.coordination in COORDINATED)
        self.is_ordered: Mask = ~self._is_individual
        """For each transfer, whether a writer keeps its order within a frame."""
        if transfers.coordination is Coordination.TWO_PHASE_COMMIT and not self.is_local.all():
            self.is_ordered[:] = False  # transfers that wait for a lock are overtaken
        payee_or_currency = np.where(
            self._is_individual, self._payees, slots.partition_count + transfers.currencies
        )
        self.keys: Numbers = _composite_keys(self._payers, payee_or_currency)
        """For each transfer, an opaque key that it shares with the others of its lane."""
        self._keys_if_owned = self.keys
        self._is_ordered_if_owned = self.is_ordered
        self._splits_by_owner = (
            transfers.owner is not None
            and not self.is_local.all()
            and bool((transfers.payers != transfers.payers[0]).any())
        )
        self.note_owned(np.zeros(len(transfers.account_ids), np.bool_))

    def note_owned(self, is_owned: Mask) -> None:
        """Note which accounts the caller is known to own. Debits of others have separate lanes.

        A writer splits a frame with a forbidden transfer into individual commands. Among those, one
        that waits for a cross-partition transfer to settle can be overtaken.
        """
        if self._splits_by_owner:
            may_be_forbidden = ~is_owned[self._transfers.payers]
            self.keys = _composite_keys(self._keys_if_owned, may_be_forbidden)
            self.is_ordered = self._is_ordered_if_owned & (self.is_local | ~may_be_forbidden)

    @property
    def fit_one_frame(self) -> bool:
        """Whether one frame keeps the order of the whole batch, unless it has too many bytes."""
        keys, transfers = self.keys, self._transfers
        if len(keys) > BATCH_FRAME_TRANSFERS_MAX or (keys != keys[0]).any():
            return False
        # What an account sends to another partition uses its headroom until it has settled.
        sends = np.zeros(len(transfers.account_ids), np.bool_)
        sends[transfers.payers[~self.is_local]] = True
        return bool(self.is_ordered.all() and not sends[transfers.payees].any())

    def not_admitted(self, admission: Admission) -> Mask:
        """Return the transfers that admission control rejects."""
        routes = self._payers * self._partition_count + self._payees
        is_coordinated = self._transfers.coordination in COORDINATED
        rejected = []
        for route in np.flatnonzero(np.bincount(routes)).tolist():
            payer, payee = divmod(route, self._partition_count)
            needs_coordinator = is_coordinated and payer != payee
            if admission.reason((payer, payee, needs_coordinator), self._transfers.caller):
                rejected.append(route)
        return np.isin(routes, rejected)

    def split(self, rows: Numbers, is_chained: Mask) -> Iterator[Lane]:
        """Split a wave into lanes. Omit chained transfers that don't fit their first frame."""
        for _, indexes in group_by(self.keys[rows], np.arange(len(rows))):
            yield self._lane(rows[indexes], is_chained[indexes])

    def _lane(self, rows: Numbers, is_chained: Mask) -> Lane:
        is_individual = self._is_individual[rows[0]]
        # An individual command that waits for a settlement can be overtaken.
        needs_batch = is_chained.any() and not self.is_local[rows].all()
        is_batch = not is_individual and (needs_batch or len(rows) >= BATCH_FRAME_TRANSFERS_MIN)
        parts_of = batch_frames_of if is_batch else command_frames_of
        frame_of = batch_frame_of if is_batch else command_frame_of
        transfers, sender_id = self._transfers, self._sender_id
        parts: Iterator[Part] = parts_of(transfers, rows, sender_id)
        if is_chained.any():
            first = next(parts)
            count = len(first[0])
            rest = rows[count:][~is_chained[count:]]
            rows = np.concatenate([first[0], rest])
            parts = chain([first], parts_of(transfers, rest, sender_id))
        return Lane(
            partition=int(self._payers[rows[0]]),
            remote_partition=int(self._payees[rows[0]]) if is_individual else None,
            rows=rows,
            parts=parts,
            frame_of=partial(frame_of, transfers, sender_id=sender_id),
        )


def _composite_keys(first: Numbers, second: Numbers | Mask) -> Numbers:
    """Return keys that compare like the pairs (first, second). No value is negative."""
    return first * (int(second.max(initial=0)) + 1) + second


def group_by(keys: Numbers, values: Numbers) -> Iterator[tuple[int, Numbers]]:
    """Yield each distinct key with its values, in their original order. Keys are not negative."""
    if not len(keys):
        return
    if keys.min() == (largest := int(keys.max())):
        yield largest, values
        return
    # NumPy uses a radix sort for types of up to 16 bits.
    order = np.argsort(keys.astype(np.min_scalar_type(largest)), kind="stable")
    for indexes in np.split(order, np.flatnonzero(np.diff(keys[order])) + 1):
        yield int(keys[indexes[0]]), values[indexes]


def command_frames_of(transfers: Transfers, indexes: Numbers, sender_id: str) -> Iterator[Part]:
    """Yield frames of individual commands, each with the indexes of its transfers."""
    for start in range(0, len(indexes), COMMAND_FRAME_TRANSFERS_MAX):
        chunk = indexes[start : start + COMMAND_FRAME_TRANSFERS_MAX]
        yield chunk, command_frame_of(transfers, chunk, sender_id)


def command_frame_of(transfers: Transfers, indexes: Numbers, sender_id: str) -> CommandFrame:
    """Build a frame of individual commands. Its first number is assigned when sent."""
    return CommandFrame(sender_id, 0, [*map(transfers.command, indexes.tolist())])


def encoded(frame: Frame) -> bytes:
    """Encode a frame for the writer."""
    if isinstance(frame, TransferBatch):
        return TRANSFER_BATCH.encode(frame)
    return COMMAND_FRAME.encode(frame)


def batch_frames_of(
    transfers: Transfers, indexes: Numbers, sender_id: str
) -> Iterator[tuple[Numbers, TransferBatch]]:
    """Yield batch frames, each with the indexes of its transfers.

    Transfers are spread evenly over as few frames as possible, because single requests wait for the
    longest one. If a frame exceeds the byte limit, the length is reduced in proportion.
    """
    length_max = BATCH_FRAME_TRANSFERS_MAX
    while len(indexes):
        length = ceil(len(indexes) / ceil(len(indexes) / length_max))
        frame = batch_frame_of(transfers, indexes[:length], sender_id)
        if (size := len(_ENCODER.encode(frame))) > _FRAME_BYTES_MAX:
            length_max = int(_FILL_FACTOR * length * _FRAME_BYTES_MAX / size)
            continue
        yield indexes[:length], frame
        indexes = indexes[length:]


def batch_frame_of(transfers: Transfers, indexes: Numbers, sender_id: str) -> TransferBatch:
    """Build a batch frame of the given transfers. Its first number is assigned when sent."""
    accounts = np.concatenate([transfers.payers[indexes], transfers.payees[indexes]])
    is_involved = np.zeros(len(transfers.account_ids), np.bool_)
    is_involved[accounts] = True
    accounts = (np.cumsum(is_involved) - 1)[accounts].astype("<u4")
    ids = transfers.transaction_ids.take(indexes)
    memos = [] if transfers.memos is None else transfers.memos[indexes].tolist()
    return TransferBatch(
        sender_id=sender_id,
        first_number=0,
        caller=transfers.caller,
        currency=transfers.currency_codes[transfers.currencies[indexes[0]]],
        account_ids=" ".join(transfers.account_ids[is_involved].tolist()),
        payers=accounts[: len(indexes)].tobytes(),
        payees=accounts[len(indexes) :].tobytes(),
        amounts_minor=transfers.amounts_minor[indexes].astype("<i8").tobytes(),
        transaction_ids=ids.tobytes().replace(b"\0", b"").decode(),
        id_ends=np.cumsum(np.strings.str_len(ids)).astype("<u4").tobytes(),
        memos=tuple(memos) if any(memos) else (),
    )


def _is_well_formed(result: BatchResult, count: int) -> bool:
    """Return whether a result can belong to a frame of `count` transfers."""
    if result.stored:
        stored = indexes_in(result.stored)
        if (stored >= count).any():
            return False
        count = len(stored)
    lengths = {len(result.codes), len(result.replayed)}
    return lengths <= {0, count} and not result.codes.translate(None, _CODES)


class BatchOutcomes:
    """The outcomes of a batch that are known so far."""

    def __init__(self, count: int, on_change: Callable[[], None] = lambda: None) -> None:
        self._on_change = on_change
        self.codes: Codes = np.full(count, PENDING, np.uint8)
        """DUPLICATE marks a transfer whose original outcome must be fetched from a reader."""
        self.sequences: Numbers = np.zeros(count, np.int64)
        """For each duplicate, a sequence at which readers know its original outcome."""
        self.replayed = np.zeros(count, np.bool_)
        """Whether each transfer had already been decided."""

    def pending(self, indexes: Numbers) -> Numbers:
        """Return those of the indexes whose transfers have no outcome."""
        found: Numbers = indexes[self.codes[indexes] == PENDING]
        return found

    def record_batch(self, indexes: Numbers, result: BatchResult) -> Numbers:
        """Record a result of a batch frame, and return the transfers that must be resent.

        Known outcomes are not overwritten, and SENT transfers stay pending until a later result.
        A malformed result, such as one forged by another proxy, is ignored.
        """
        if not _is_well_formed(result, len(indexes)):
            return indexes[:0]
        stored = indexes_in(result.stored) if result.stored else slice(None)
        codes, replayed = (
            np.full(len(indexes), DEFERRED, np.uint8),
            np.zeros(len(indexes), np.bool_),
        )
        codes[stored] = np.frombuffer(result.codes, np.uint8) if result.codes else COMPLETED
        is_pending = self.codes[indexes] == PENDING
        is_new = is_pending & (codes != SENT) & (codes != DEFERRED)
        if len(new := indexes[is_new]):
            self.codes[new] = codes[is_new]
            if result.replayed:
                replayed[stored] = np.frombuffer(result.replayed, np.uint8)
                self.replayed[new] = replayed[is_new]
            self._on_change()
        deferred: Numbers = indexes[is_pending & (codes == DEFERRED)]
        return deferred

    def record(self, index: int, result: Result) -> None:
        """Record the outcome of one transfer, unless it is already known."""
        if self.codes[index] == PENDING:
            self.codes[index] = DUPLICATE if result.duplicate else code_of(result)
            self.sequences[index] = result.sequence
            self.replayed[index] = result.duplicate
            self._on_change()
