"""Builds columnar batches from single commands and events."""

from collections.abc import Sequence

import numpy as np

from contracts.messages.batches import (
    COMPLETED,
    DEFERRED,
    DUPLICATE,
    SENT,
    Outcomes,
    TransferBatch,
    columns_of,
)
from contracts.messages.commands import Transfer
from contracts.messages.events import (
    AccountOpened,
    CreditRejected,
    Event,
    TransferDeduplicated,
    TransferDeferred,
    TransferRejected,
    TransferReturned,
    TransferSent,
)
from writer.core.machine import QueuedBatch


def batch_frame_of(
    transfers: Sequence[Transfer], first_number: int = 1, sender_id: str = "proxy"
) -> TransferBatch:
    """Return a batch of transfers that share one currency and one caller."""
    ((currency, caller),) = {(each.currency, each.caller) for each in transfers}
    ids = dict.fromkeys(
        each for one in transfers for each in (one.from_account_id, one.to_account_id)
    )
    indexes = {account_id: index for index, account_id in enumerate(ids)}
    memos = tuple(each.memo for each in transfers)
    return TransferBatch(
        sender_id=sender_id,
        first_number=first_number,
        caller=caller,
        currency=currency,
        account_ids=" ".join(ids),
        payers=np.array([indexes[each.from_account_id] for each in transfers], "<u4").tobytes(),
        payees=np.array([indexes[each.to_account_id] for each in transfers], "<u4").tobytes(),
        amounts_minor=np.array([each.amount_minor for each in transfers], "<i8").tobytes(),
        transaction_ids="".join(each.transaction_id for each in transfers),
        id_ends=np.cumsum([len(each.transaction_id) for each in transfers], dtype="<u4").tobytes(),
        memos=memos if any(memos) else (),
    )


def queued(
    transfers: Sequence[Transfer], first_number: int = 1, *, is_narrow: bool = False
) -> QueuedBatch:
    """Return a batch as the writer consumes it from the queue."""
    frame = batch_frame_of(transfers, first_number)
    return QueuedBatch(first_number, frame, columns_of(frame), is_narrow=is_narrow)


def outcomes_of(
    batch: TransferBatch, events: Sequence[Event], journal: Sequence[Event]
) -> Outcomes:
    """Return the `Outcomes` that the journal stores for a batch with these events."""
    opened = [event.account_id for event in journal if isinstance(event, AccountOpened)]
    numbers = {account_id: number for number, account_id in enumerate(opened)}
    codes = bytes(map(_code, events))
    duplicates = [
        event.first_sequence for event in events if isinstance(event, TransferDeduplicated)
    ]
    sent = [event for event in events if isinstance(event, TransferSent)]
    first_offsets = {event.receiver: event.offset for event in reversed(sent)}
    return Outcomes(
        codes=codes if any(codes) else b"",
        first_sequences=np.array(duplicates, "<i8").tobytes(),
        first_codes=bytes(_code(journal[sequence - 1]) for sequence in duplicates),
        accounts=np.array(
            [numbers.get(each, -1) for each in batch.account_ids.split()], "<i4"
        ).tobytes(),
        receivers=np.array([event.receiver for event in sent], "<u2").tobytes(),
        first_offsets=np.array([at for _, at in sorted(first_offsets.items())], "<i8").tobytes(),
    )


def _code(event: Event) -> int:
    if isinstance(event, TransferRejected | TransferReturned | CreditRejected):
        return int(event.reason)
    if isinstance(event, TransferSent | TransferDeferred):
        return SENT if isinstance(event, TransferSent) else DEFERRED
    return DUPLICATE if isinstance(event, TransferDeduplicated) else COMPLETED
