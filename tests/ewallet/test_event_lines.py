"""Every type of event has the line that docs/guide/events.md describes, or none."""

import json
from typing import Any, Final, get_args

import pytest

from contracts.coordination import Coordination, Step
from contracts.messages.commands import AccountStatus, Caller
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    AssetDefined,
    AssetDefinitionDeduplicated,
    AssetDefinitionRejected,
    CoordinationBegun,
    CoordinationTimedOut,
    CreditApplied,
    CreditRejected,
    EpochOpened,
    Event,
    OutboxSettled,
    StepRejected,
    StepResponseRecorded,
    StepTaken,
    TimestampClosed,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferDeferred,
    TransferFinished,
    TransferForbidden,
    TransferRejected,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.messages.frames import EventFrame, Source
from contracts.rejections import Rejection
from ewallet.feed.lines import lines_of

FUNDS: Final = Rejection.INSUFFICIENT_FUNDS
SETTINGS: Final = ("ann", "ben", 1050, "USD", "t1")
SHOWN: Final = {
    "transaction_id": "t1",
    "from_account_id": "ann",
    "to_account_id": "ben",
    "amount": "10.50",
    "currency": "USD",
    "reference": "Tea",
}
FINISHED: Final = {
    "type": "transfer_finished",
    "transaction_id": "t1",
    "from_account_id": "ann",
}
POSTING: Final = {
    Step.CREDIT: "transfer_completed",
    Step.CONFIRM_CREDIT: "transfer_completed",
    Step.COMMIT_CREDIT: "transfer_completed",
    Step.DEBIT: "transfer_debited",
    Step.CONFIRM_DEBIT: "transfer_debited",
}

TABLE: Final[list[tuple[Event, dict[str, Any] | None]]] = [
    (
        AccountOpened("ann", "KRW", 1000, "app"),
        {
            "type": "account_opened",
            "account_id": "ann",
            "currency": "KRW",
            "overdraft_limit": "1000",
            "owner": "app",
        },
    ),
    (
        AccountChanged("ann", "app", 1000, AccountStatus.FROZEN),
        {
            "type": "account_changed",
            "account_id": "ann",
            "overdraft_limit_minor": 1000,
            "owner": "app",
            "status": "frozen",
        },
    ),
    (TransferCompleted(*SETTINGS, "Tea"), {"type": "transfer_completed", **SHOWN}),
    (
        TransferRejected(*SETTINGS, FUNDS, "Tea"),
        {"type": "transfer_rejected", **SHOWN, "code": "insufficient_funds"},
    ),
    (TransferRejected(*SETTINGS, Rejection.IDEMPOTENCY_CONFLICT, "Tea"), None),
    (
        TransferSent(*SETTINGS, 2, 40, "Tea"),
        {
            "type": "transfer_started",
            **SHOWN,
            "coordination": "choreography",
            "to_partition": 2,
            "outbox_offset": 40,
        },
    ),
    (
        CreditApplied(*SETTINGS, 2, 40, "Tea"),
        {"type": "transfer_completed", **SHOWN, "step": "credit"},
    ),
    (
        TransferReturned(*SETTINGS, 2, 40, 5, Rejection.TO_ACCOUNT_CLOSED, "Tea"),
        {**FINISHED, "step": "refund", "status": "rejected", "code": "to_account_closed"},
    ),
    (OutboxSettled(2, 41, 9), {"type": "outbox_settled", "to_partition": 2, "end_offset": 41}),
    (CreditRejected(*SETTINGS, 2, 40, Rejection.TO_ACCOUNT_CLOSED), None),
    (TransferDeferred(), None),
    (
        TransferStarted(*SETTINGS, Coordination.TWO_PHASE_COMMIT, "Tea"),
        {"type": "transfer_started", **SHOWN, "coordination": "2pc"},
    ),
    (
        TransferFinished("ann", "t1", Step.COMPLETE, None),
        {**FINISHED, "step": "complete", "status": "completed", "code": None},
    ),
    (
        TransferFinished("ann", "t1", Step.REFUND, Rejection.TO_ACCOUNT_CLOSED),
        {**FINISHED, "step": "refund", "status": "rejected", "code": "to_account_closed"},
    ),
    *(
        (
            StepTaken(step, *SETTINGS, "Tea"),
            {"type": POSTING[step], **SHOWN, "step": step.name.lower()}
            if step in POSTING
            else None,
        )
        for step in Step
        if step not in {Step.REFUND, Step.COMMIT_DEBIT}  # only `TransferFinished` records these
    ),
    (EpochOpened("writer", b"key"), None),
    (TimestampClosed(), None),
    (AssetDefined("PTS", 0), {"type": "asset_defined", "currency": "PTS", "decimals": 0}),
    (AssetDefinitionDeduplicated("PTS", 1), None),
    (AssetDefinitionRejected("PTS", Rejection.ASSET_EXISTS), None),
    (AccountOpenDeduplicated("ann", 1), None),
    (AccountOpenRejected("ann", Rejection.ACCOUNT_EXISTS), None),
    (AccountChangeRejected("ann", Rejection.ACCOUNT_CHANGED), None),
    (TransferDeduplicated("ann", "t1", 1), None),
    (TransferForbidden(), None),
    (TransferAwaited("ann", "t1"), None),
    (StepRejected(Step.CREDIT, *SETTINGS, Rejection.TO_ACCOUNT_CLOSED), None),
    (CoordinationBegun(*SETTINGS, Coordination.TCC), None),
    (StepResponseRecorded("ann", "t1", Step.CREDIT, None), None),
    (CoordinationTimedOut("ann", "t1"), None),
]


def lines(frame: EventFrame, after: int = 0) -> list[Any]:
    return [
        json.loads(line) for line in lines_of(3, frame, after=after, frame_hash="ab").splitlines()
    ]


@pytest.mark.parametrize(("event", "fields"), TABLE, ids=lambda each: type(each).__name__)
def test_an_event_has_its_line(event: Event, fields: dict[str, Any] | None) -> None:
    frame = EventFrame(1, 7, b"", 0, [Source("proxy", 1, 1_000, 1)], [event])
    position = {"partition": 3, "sequence": 7, "hash": "ab", "at": "1970-01-01T00:00:01.000Z"}
    assert lines(frame) == ([] if fields is None else [{**position, **fields, "caller": ""}])


def test_the_table_has_every_type_of_event() -> None:
    assert {type(event) for event, _ in TABLE} == {*get_args(Event)}


def test_each_line_has_the_sequence_the_time_and_the_caller_of_its_event() -> None:
    events: list[Event] = [
        TransferCompleted(*SETTINGS),
        TimestampClosed(),
        TransferCompleted(*SETTINGS),
    ]
    sources = [Source("p", 1, 1_000, 2), Source("q", 1, 2_000, 0), Source("q", 1, 3_000, 1)]
    callers = (Caller("shop-app", may_debit_any=False),)
    frame = EventFrame(1, 7, b"", 0, sources, events, callers, (0, 0, 1))
    shown = [(line["sequence"], line["at"][17:19], line["caller"]) for line in lines(frame)]
    assert shown == [(7, "01", ""), (9, "03", "shop-app")]
    assert [line["sequence"] for line in lines(frame, after=7)] == [9]
