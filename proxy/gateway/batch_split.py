"""Cut bulk requests into lists and frames, and collect their outcomes. Pure.

A list has its transfers as columns. All are within one partition and have one currency.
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
"""Transfers as they are sent, with their places in the request."""

_BETWEEN: Final = -1
"""Key of the transfers between partitions."""

BATCH_FRAME_TRANSFERS_MIN: Final = 32
"""Fewer transfers cost less as single commands."""

FRAME_TRANSFERS_MAX: Final = COMMAND_FRAME_COMMANDS_MAX // 4
"""Single commands that are sent together."""

_LIST_BYTES: Final = BATCH_FRAME_BYTES_MAX - 9
"""A message begins with one more byte, and the first number takes up to 8 more once it is known."""
_ENCODER: Final = Encoder()

_CODES: Final = bytes((COMPLETED, *BY_REJECTION))


def groups_of(transfers: Transfers, slots: SlotMap) -> Iterator[tuple[int, Numbers, bool]]:
    """Yield groups of transfers: the payers' partition, their places, and whether to send a list.

    Transfers between partitions can't be in lists. Those that are too few for a list cost less as
    single commands.
    """
    partitions = np.zeros(len(transfers.account_ids), np.int64)
    if slots.partition_count > 1:
        partitions[:] = [slots.partition_of(account_id) for account_id in transfers.account_ids]
    payers, payees = partitions[transfers.payers], partitions[transfers.payees]
    keys = payers * len(transfers.currency_codes) + transfers.currencies
    keys[payers != payees] = _BETWEEN
    order, singly = np.argsort(keys, kind="stable"), []
    for places in np.split(order, np.flatnonzero(np.diff(keys[order])) + 1):
        if len(places) < BATCH_FRAME_TRANSFERS_MIN or keys[places[0]] == _BETWEEN:
            singly.append(places)
        else:
            yield int(payers[places[0]]), places, True
    rest = np.sort(np.concatenate(singly)) if singly else order[:0]
    for partition in np.unique(payers[rest]).tolist():
        yield partition, rest[payers[rest] == partition], False


def frames_of(
    transfers: Transfers, places: Numbers, sender_id: str, is_open: Callable[[Transfer], bool]
) -> Iterator[Part]:
    """Yield transfers as frames of single commands. Leave out those that are not open."""
    for start in range(0, len(places), FRAME_TRANSFERS_MAX):
        some = places[start : start + FRAME_TRANSFERS_MAX].tolist()
        commands = {place: transfers.command(place) for place in some}
        commands = {place: each for place, each in commands.items() if is_open(each)}
        if commands:
            yield np.array([*commands]), CommandFrame(sender_id, 0, [*commands.values()])


def encoded(frame: TransferBatch | CommandFrame) -> bytes:
    """Return the message for the writer."""
    if isinstance(frame, TransferBatch):
        return TRANSFER_BATCH.encode(frame)
    return COMMAND_FRAME.encode(frame)


def batch_frames_of(
    transfers: Transfers, places: Numbers, sender_id: str
) -> Iterator[tuple[Numbers, TransferBatch]]:
    """Yield transfers as lists, each with their places.

    There are as few lists as possible, of one length, because single requests wait for the longest.
    After a list that would be too large, all have half as many.
    """
    most = -(-len(places) // -(-len(places) // BATCH_FRAME_TRANSFERS_MAX))
    while len(places):
        asked = batch_frame_of(transfers, places[:most], sender_id)
        if len(_ENCODER.encode(asked)) > _LIST_BYTES:
            most = min(most, len(places)) // 2
            continue
        yield places[:most], asked
        places = places[most:]


def batch_frame_of(transfers: Transfers, places: Numbers, sender_id: str) -> TransferBatch:
    """Return some of the transfers as a list. It gets its first number when it is sent."""
    legs = np.concatenate([transfers.payers[places], transfers.payees[places]])
    takes_part = np.zeros(len(transfers.account_ids), np.bool_)
    takes_part[legs] = True
    legs = (np.cumsum(takes_part) - 1)[legs].astype("<u4")
    ids = transfers.transaction_ids[places]
    references = () if transfers.references is None else tuple(transfers.references[places])
    return TransferBatch(
        sender_id=sender_id,
        first_number=0,
        caller=transfers.caller,
        currency=transfers.currency_codes[transfers.currencies[places[0]]],
        account_ids=" ".join(transfers.account_ids[takes_part].tolist()),
        payers=legs[: len(places)].tobytes(),
        payees=legs[len(places) :].tobytes(),
        amounts_minor=transfers.amounts_minor[places].astype("<i8").tobytes(),
        transaction_ids=ids.tobytes().replace(b"\0", b"").decode(),
        id_ends=np.cumsum(np.strings.str_len(ids)).astype("<u4").tobytes(),
        references=references if any(references) else (),
    )


class BatchOutcomes:
    """The outcomes of a bulk request, as far as they are known."""

    def __init__(self, count: int) -> None:
        self.codes: Codes = np.full(count, PENDING, np.uint8)
        """REPEATED for a transfer whose first outcome must be asked for."""
        self.sequences: Numbers = np.zeros(count, np.int64)
        """For each repeated transfer a sequence at which readers know its first outcome."""
        self.replayed = np.zeros(count, np.bool_)
        """Whether each transfer had been decided before."""

    def are_known(self, places: Numbers) -> bool:
        """Return whether all transfers at these places have an outcome."""
        return not np.any(self.codes[places] == PENDING)

    def forget_provisional(self, places: Numbers) -> None:
        """Make transfers pending again if a newer copy of them may overturn their rejection."""
        self.codes[places[np.isin(self.codes[places], [*PROVISIONAL])]] = PENDING

    def note_batch(self, places: Numbers, result: BatchResult) -> None:
        """Note the outcomes of the list with these transfers. Those that are known stay.

        Ignore a result that another proxy has forged.
        """
        found = result.codes or bytes([COMPLETED]) * len(places)
        if len(found) != len(places) or found.translate(None, _CODES):
            return
        if len(result.replayed) not in {0, len(places)}:
            return
        codes = np.frombuffer(found, np.uint8)
        is_new = self.codes[places] == PENDING
        self.codes[places[is_new]] = codes[is_new]
        if result.replayed:
            self.replayed[places[is_new]] = np.frombuffer(result.replayed, np.uint8)[is_new]

    def note(self, place: int, result: Result | None) -> None:
        """Note the outcome of one transfer, unless it is known already."""
        if result is not None and self.codes[place] == PENDING:
            self.codes[place] = DUPLICATE if result.duplicate else code_of(result)
            self.sequences[place] = result.sequence
            self.replayed[place] = result.duplicate
