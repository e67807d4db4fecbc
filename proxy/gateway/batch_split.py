"""Split a batch into frames for the writers, and collect its outcomes. Pure.

A batch frame stores its transfers as columns. They share one partition and one currency.
"""

from collections.abc import Callable, Iterator
from typing import Final

import numpy as np
from msgspec.msgpack import Encoder

from contracts.limits import (
    BATCH_FRAME_BYTES_MAX,
    BATCH_FRAME_TRANSFERS_MAX,
    COMMAND_FRAME_COMMANDS_MAX,
)
from contracts.messages.batches import COMPLETED, DUPLICATE, Numbers, TransferBatch
from contracts.messages.commands import Transfer
from contracts.messages.frames import COMMAND_FRAME, TRANSFER_BATCH, CommandFrame
from contracts.messages.results import BatchResult, Result
from contracts.rejections import PROVISIONAL
from contracts.slot_map import SlotMap
from proxy.problems import BY_REJECTION
from proxy.requests.columns import Transfers
from proxy.responses.outcomes import PENDING, Codes, code_of

Part = tuple[Numbers, TransferBatch | CommandFrame]
"""The request indexes of some transfers, and the frame that carries them."""

_CROSS_PARTITION: Final = -1
"""Grouping key of cross-partition transfers."""

BATCH_FRAME_TRANSFERS_MIN: Final = 32
"""Smaller groups are cheaper to send as individual commands."""

FRAME_TRANSFERS_MAX: Final = COMMAND_FRAME_COMMANDS_MAX // 4
"""Individual commands per frame."""

_FRAME_BYTES_MAX: Final = BATCH_FRAME_BYTES_MAX - 9
"""Leaves 1 byte for the message prefix, and up to 8 for the first request number."""
_ENCODER: Final = Encoder()

_CODES: Final = bytes((COMPLETED, *BY_REJECTION))


def groups_of(transfers: Transfers, slots: SlotMap) -> Iterator[tuple[int, Numbers, bool]]:
    """Group transfers, and yield (payer's partition, indexes, whether to use batch frames).

    Cross-partition transfers cannot go in batch frames, and small groups are cheaper to send as
    individual commands.
    """
    partitions = np.zeros(len(transfers.account_ids), np.int64)
    if slots.partition_count > 1:
        partitions[:] = [slots.partition_of(account_id) for account_id in transfers.account_ids]
    payers, payees = partitions[transfers.payers], partitions[transfers.payees]
    keys = payers * len(transfers.currency_codes) + transfers.currencies
    keys[payers != payees] = _CROSS_PARTITION
    order, individual = np.argsort(keys, kind="stable"), []
    for indexes in np.split(order, np.flatnonzero(np.diff(keys[order])) + 1):
        if len(indexes) < BATCH_FRAME_TRANSFERS_MIN or keys[indexes[0]] == _CROSS_PARTITION:
            individual.append(indexes)
        else:
            yield int(payers[indexes[0]]), indexes, True
    rest = np.sort(np.concatenate(individual)) if individual else order[:0]
    for partition in np.unique(payers[rest]).tolist():
        yield partition, rest[payers[rest] == partition], False


def frames_of(
    transfers: Transfers, indexes: Numbers, sender_id: str, is_admitted: Callable[[Transfer], bool]
) -> Iterator[Part]:
    """Yield frames of individual commands, skipping transfers that are not admitted."""
    for start in range(0, len(indexes), FRAME_TRANSFERS_MAX):
        chunk = indexes[start : start + FRAME_TRANSFERS_MAX].tolist()
        commands = {index: transfers.command(index) for index in chunk}
        commands = {index: command for index, command in commands.items() if is_admitted(command)}
        if commands:
            yield np.array([*commands]), CommandFrame(sender_id, 0, [*commands.values()])


def encoded(frame: TransferBatch | CommandFrame) -> bytes:
    """Encode a frame for the writer."""
    if isinstance(frame, TransferBatch):
        return TRANSFER_BATCH.encode(frame)
    return COMMAND_FRAME.encode(frame)


def batch_frames_of(
    transfers: Transfers, indexes: Numbers, sender_id: str
) -> Iterator[tuple[Numbers, TransferBatch]]:
    """Yield batch frames, each with the indexes of its transfers.

    Transfers are spread evenly over as few frames as possible, because single requests wait for the
    longest one. If a frame exceeds the byte limit, the length is halved from then on.
    """
    length = -(-len(indexes) // -(-len(indexes) // BATCH_FRAME_TRANSFERS_MAX))
    while len(indexes):
        frame = batch_frame_of(transfers, indexes[:length], sender_id)
        if len(_ENCODER.encode(frame)) > _FRAME_BYTES_MAX:
            length = min(length, len(indexes)) // 2
            continue
        yield indexes[:length], frame
        indexes = indexes[length:]


def batch_frame_of(transfers: Transfers, indexes: Numbers, sender_id: str) -> TransferBatch:
    """Build a batch frame of the given transfers. Its first number is assigned when sent."""
    legs = np.concatenate([transfers.payers[indexes], transfers.payees[indexes]])
    is_involved = np.zeros(len(transfers.account_ids), np.bool_)
    is_involved[legs] = True
    legs = (np.cumsum(is_involved) - 1)[legs].astype("<u4")
    ids = transfers.transaction_ids[indexes]
    references = () if transfers.references is None else tuple(transfers.references[indexes])
    return TransferBatch(
        sender_id=sender_id,
        first_number=0,
        caller=transfers.caller,
        currency=transfers.currency_codes[transfers.currencies[indexes[0]]],
        account_ids=" ".join(transfers.account_ids[is_involved].tolist()),
        payers=legs[: len(indexes)].tobytes(),
        payees=legs[len(indexes) :].tobytes(),
        amounts_minor=transfers.amounts_minor[indexes].astype("<i8").tobytes(),
        transaction_ids=ids.tobytes().replace(b"\0", b"").decode(),
        id_ends=np.cumsum(np.strings.str_len(ids)).astype("<u4").tobytes(),
        references=references if any(references) else (),
    )


class BatchOutcomes:
    """The outcomes of a batch that are known so far."""

    def __init__(self, count: int) -> None:
        self.codes: Codes = np.full(count, PENDING, np.uint8)
        """DUPLICATE marks a transfer whose original outcome must be fetched from a reader."""
        self.sequences: Numbers = np.zeros(count, np.int64)
        """For each duplicate, a sequence at which readers know its original outcome."""
        self.replayed = np.zeros(count, np.bool_)
        """Whether each transfer had already been decided."""

    def are_known(self, indexes: Numbers) -> bool:
        """Return whether all transfers at these indexes have an outcome."""
        return not np.any(self.codes[indexes] == PENDING)

    def forget_provisional(self, indexes: Numbers) -> None:
        """Reset provisional rejections to pending, because a resend may overturn them."""
        self.codes[indexes[np.isin(self.codes[indexes], [*PROVISIONAL])]] = PENDING

    def record_batch(self, indexes: Numbers, result: BatchResult) -> None:
        """Record the result of a batch frame, without overwriting known outcomes.

        A malformed result, such as one forged by another proxy, is ignored.
        """
        found = result.codes or bytes([COMPLETED]) * len(indexes)
        if len(found) != len(indexes) or found.translate(None, _CODES):
            return
        if len(result.replayed) not in {0, len(indexes)}:
            return
        codes = np.frombuffer(found, np.uint8)
        is_new = self.codes[indexes] == PENDING
        self.codes[indexes[is_new]] = codes[is_new]
        if result.replayed:
            self.replayed[indexes[is_new]] = np.frombuffer(result.replayed, np.uint8)[is_new]

    def record(self, index: int, result: Result | None) -> None:
        """Record the outcome of one transfer, unless it is already known."""
        if result is not None and self.codes[index] == PENDING:
            self.codes[index] = DUPLICATE if result.duplicate else code_of(result)
            self.sequences[index] = result.sequence
            self.replayed[index] = result.duplicate
