"""Events as JSON Lines, as described in docs/guide/events.md. Pure.

Only `transfer_completed` says that money moved. For a cross-partition transfer it is the event that
credits the payee: that step is irreversible, and its event has all the transfer's fields.
An outbox settles a range of transfers in one event, which has one line too: a consumer may start
anywhere in a journal, so lines never depend on earlier events.
"""

from collections.abc import Callable, Mapping
from itertools import chain, count, repeat
from typing import Any, Final

import msgspec

from contracts.coordination import COORDINATION_NAMES, Coordination, Step
from contracts.messages.events import (
    AccountChanged,
    AccountOpened,
    AssetDefined,
    CreditApplied,
    OutboxSettled,
    StepTaken,
    TransferCompleted,
    TransferFinished,
    TransferRejected,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.messages.frames import EventFrame
from contracts.money import currency_code, format_amount
from contracts.postings import posted_by
from contracts.rejections import KEY_NOT_CONSUMED
from proxy.problems import BY_REJECTION
from proxy.requests.timestamps import format_timestamp
from proxy.responses.representations import TransferFields

Fields = dict[str, object]


def lines_of(partition: int, frame: EventFrame, *, after: int, frame_hash: str) -> bytes:
    """Return the lines for a frame's events whose sequence is greater than `after`.

    `frame_hash` identifies the history up to this frame, for consumers that resume.
    """
    times = chain.from_iterable(
        repeat(format_timestamp(source.at_ms), source.count) for source in frame.sources
    )
    lines = []
    for sequence, at, event, caller in zip(
        count(frame.first_sequence), times, frame.events, frame.callers_of_events(), strict=False
    ):
        fields_of = FIELDS.get(type(event)) if sequence > after else None
        fields = fields_of(event) if fields_of else None
        if fields is not None:
            line = {
                "partition": partition,
                "sequence": sequence,
                "hash": frame_hash,
                "at": at,
                **fields,
                "caller": "" if caller is None else caller.name,
            }
            lines.append(msgspec.json.encode(line) + b"\n")
    return b"".join(lines)


def _account_opened(event: AccountOpened) -> Fields:
    return {
        "type": "account_opened",
        "account_id": event.account_id,
        "currency": currency_code(event.currency),
        "overdraft_limit": format_amount(event.overdraft_limit_minor, event.currency),
        "owner": event.owner,
    }


def _account_changed(event: AccountChanged) -> Fields:
    return {
        "type": "account_changed",
        "account_id": event.account_id,
        # The event has no currency, so the amount cannot be formatted as a decimal.
        "overdraft_limit_minor": event.overdraft_limit_minor,
        "owner": event.owner,
        "status": event.status.name.lower(),
    }


def _asset_defined(event: AssetDefined) -> Fields:
    return {"type": "asset_defined", "currency": event.code, "decimals": event.decimals}


def _transfer_completed(event: TransferCompleted) -> Fields:
    return {"type": "transfer_completed", **_transfer_fields(event)}


def _transfer_rejected(event: TransferRejected) -> Fields | None:
    """Omit rejections that did not consume the idempotency key: another transfer may use it."""
    if event.reason in KEY_NOT_CONSUMED:
        return None
    return {
        "type": "transfer_rejected",
        **_transfer_fields(event),
        "code": BY_REJECTION[event.reason].code,
    }


def _transfer_sent(event: TransferSent) -> Fields:
    return {
        "type": "transfer_started",
        **_transfer_fields(event),
        "coordination": COORDINATION_NAMES[Coordination.CHOREOGRAPHY],
        "to_partition": event.receiver,
        "outbox_offset": event.offset,
    }


def _credit_applied(event: CreditApplied) -> Fields:
    step = Step.CREDIT.name.lower()
    return {"type": "transfer_completed", **_transfer_fields(event), "step": step}


def _transfer_returned(event: TransferReturned) -> Fields:
    key = event.from_account_id, event.transaction_id
    return _transfer_finished(TransferFinished(*key, Step.REFUND, event.reason))


def _outbox_settled(event: OutboxSettled) -> Fields:
    return {
        "type": "outbox_settled",
        "to_partition": event.receiver,
        "end_offset": event.end_offset,
    }


def _transfer_started(event: TransferStarted) -> Fields:
    coordination = COORDINATION_NAMES[event.coordination]
    return {"type": "transfer_started", **_transfer_fields(event), "coordination": coordination}


def _transfer_finished(event: TransferFinished) -> Fields:
    reason = event.reason
    return {
        "type": "transfer_finished",
        "transaction_id": event.transaction_id,
        "from_account_id": event.from_account_id,
        "step": event.step.name.lower(),
        "status": "completed" if reason is None else "rejected",
        "code": None if reason is None else BY_REJECTION[reason].code,
    }


def _step_taken(event: StepTaken) -> Fields | None:
    """Return the fields of a step that moved money, even if the payer's leg continues after it.

    Two protocols debit the payer elsewhere: choreography at the start, and 2PC with the outcome.
    """
    posted = posted_by(event.step)
    if not posted:
        return None
    kind = "transfer_completed" if posted > 0 else "transfer_debited"
    return {"type": kind, **_transfer_fields(event), "step": event.step.name.lower()}


def _transfer_fields(
    event: TransferCompleted
    | TransferRejected
    | TransferSent
    | CreditApplied
    | TransferStarted
    | StepTaken,
) -> TransferFields:
    return {
        "transaction_id": event.transaction_id,
        "from_account_id": event.from_account_id,
        "to_account_id": event.to_account_id,
        "amount": format_amount(event.amount_minor, event.currency),
        "currency": currency_code(event.currency),
        "reference": event.reference,
    }


FIELDS: Final[Mapping[type, Callable[[Any], Fields | None]]] = {
    AccountOpened: _account_opened,
    AccountChanged: _account_changed,
    AssetDefined: _asset_defined,
    TransferCompleted: _transfer_completed,
    TransferRejected: _transfer_rejected,
    TransferSent: _transfer_sent,
    CreditApplied: _credit_applied,
    TransferReturned: _transfer_returned,
    OutboxSettled: _outbox_settled,
    TransferStarted: _transfer_started,
    TransferFinished: _transfer_finished,
    StepTaken: _step_taken,
}
"""The function that returns each event type's fields. Other events are internal to the wallet."""
