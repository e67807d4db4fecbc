"""Coverage targets: hard cases that a long series, or even every run, must reach."""

from typing import Final

from contracts.coordination import COORDINATION_NAMES, Coordination
from contracts.messages.commands import Period
from contracts.messages.events import JOURNAL_FORMAT, PREVIOUS_JOURNAL_FORMAT
from contracts.protocols import PROTOCOLS
from contracts.rejections import Rejection

EMPTY_CANCEL: Final = "empty cancel"
SUSPENDED_TRY: Final = "suspended try"
DUPLICATE_CONFIRM: Final = "duplicate confirm"
HOLD_EXPIRED: Final = "hold expired"
CREDIT_RETURNED: Final = "credit rejected and returned"
CREDIT_WHILE_LOCKED: Final = "credit to a locked account"
UNSETTLED_TAKEOVER: Final = "new leader with an unsettled outbox"
OUTBOX_FULL: Final = "outbox full"
ROW_DEFERRED: Final = "transfer of a batch deferred"
DUPLICATE_CREDIT: Final = "duplicate credit or range"
CREDIT_GAP: Final = "credit or range after a gap"
COLUMNS_RECEIVED: Final = "credits received as columns"
SHORT_WHILE_IN_TRANSIT: Final = "payer short while money could come back"
BATCH_RETRIED: Final = "partly decided batch retried"
RESUMED: Final = "watcher resumed from its cursors"
OWNER_UNSUBSCRIBED: Final = "subscription ended by a change of owner"
STALE_FRAME: Final = "stored frame that does not chain"
FORBIDDEN: Final = "debit by a non-owner rejected"
FORMER_OWNER: Final = "retry by a former owner"
SETTINGS_CHANGED: Final = "account settings changed"
TIMED_OUT: Final = "coordination timed out"
RECOVERED: Final = "recovered from a snapshot"
WHOLE_JOURNAL: Final = "recovered from the whole journal"
FLUSHED: Final = "memtable flushed"
COMPACTED: Final = "sorted runs compacted"
ARCHIVED: Final = "part of a journal archived"
OLD_ID: Final = "transaction id found in a file"
ARCHIVE_READ: Final = "journal read from the archive"
SLOW_FLUSH: Final = "journal's leader has stored less than it committed"
READ_INDEX_SKIPPED: Final = "only reader responds before it has applied a committed frame"
DEPOSED_SERVER: Final = "journal's deposed leader still responds"
OLD_QUEUE: Final = "old queue stores a message after it was replaced"
BEYOND_FINAL_AT: Final = "queue's server away for longer than final_at"
LOST_IN_FLIGHT: Final = "processes lost for good with payments in flight"

UNDECIDED_TAKEOVER: Final = "new driver of an undecided transaction"
DECIDED_TAKEOVER: Final = "new driver of a decided transaction"
SHARE_TAKEOVER: Final = "new leader with a reserved share"
RESERVATION_RELEASED: Final = "reserved debits released"
RESERVED_AFTER_ABORT: Final = "share reserved after the abort"
RESERVED_LAST: Final = "restricted transaction reserved its last round"
COMMITTED_WHILE_FROZEN: Final = "payer frozen between reservation and commit"
REORDERED_RETRY: Final = "retry through another payer rejected"
KEY_OF_TRANSACTION: Final = "transfer with a transaction's key rejected"
TRANSACTION_TIMED_OUT: Final = "transaction timed out"
CAPTURE_ABORTED: Final = "claimed hold left open"
HOLD_REPEATED: Final = "closed hold placed again"
PAGE_WITHIN_EVENT: Final = "page of a statement ends within an event"
RESUMED_WITHIN_EVENT: Final = "watcher left within an event"

REFUND_RELEASED: Final = "reserved refund released"
REFUND_OF_SEVERAL_PAYERS: Final = "refund with several payers completed"
REFUNDED_ABOVE_MAXIMUM: Final = "refund above a maximum balance"
RETURNED_ABOVE_MAXIMUM: Final = "failed payment returned above a maximum balance"
RETURNED_TO_OLD_WINDOW: Final = "allowance returned to an earlier window"
LIMITED_WHILE_IN_TRANSIT: Final = "payer limited while allowance could come back"
LIMITS_CHANGED_IN_FLIGHT: Final = "limits changed with a debit in flight"
FORCED_BELOW_LIMIT: Final = "debit forced below the overdraft limit"
FORCED_PAST_SPENDING_LIMIT: Final = "debit forced past a spending limit, and counted"
FORCED_WHILE_FROZEN: Final = "debit forced from a frozen account"
UP_TO_FUNDS: Final = "up-to transfer reduced to the funds"
UP_TO_LIMIT: Final = "up-to transfer reduced to the allowance"
DRAWN_FROM_SEVERAL: Final = "draw from several sources"
DRAWN_TO_LIMIT: Final = "source reduced to its allowance"
DRAWN_OUT_OF_ORDER: Final = "draw reserved before a payer in a lower partition"
DRAW_RETRIED: Final = "draw retried with another list"
OFFSET_CHANGED_DATE: Final = "UTC offset changed the date of an account that had spent"
SECOND_LIMIT_TOGGLED: Final = "second spending limit added or removed after a debit"
FORMAT_RAISED: Final = "journal format raised"
NARROW_BATCH: Final = "batch journaled in narrow columns"
KEYS_INDEXED: Final = "keys of a batch stored in the index of a segment"
UP_TO_RETRIED: Final = "reduced up-to transfer retried"
HOLD_REPLACED: Final = "hold placed with the funds of the one that it replaces"
HOLD_LOWERED_WHILE_FROZEN: Final = "hold of a frozen account lowered"
FORCED_REFUND: Final = "refund forced below the overdraft limit"
HELD_ON_SEVERAL: Final = "hold with parts on several accounts"
PARTS_MOVED: Final = "replacement changed the parts of a hold's sources"
PARTS_RELEASED: Final = "hold with sources voided or expired"
PARTS_CAPTURED: Final = "hold with sources captured within a partition"
PARTS_CAPTURED_ACROSS: Final = "hold with sources captured across partitions"
FORCED_ELSEWHERE: Final = "payer forced outside the driver's partition"
FORCED_DRAW: Final = "payer of a draw forced"
FORCED_CAPTURE: Final = "capture forced beyond its hold"
REFUND_COUNTED: Final = "refund counted against a spending limit"
REFUND_EXEMPT: Final = "refund exempt from a spending limit"
ROOM_KEPT: Final = "credit rejected to keep room for a return"

SPLIT: Final = "split"
SPLIT_TWICE: Final = "split twice"
SPLIT_REJECTED: Final = "split rejected with payments in flight"
HISTORY_COPIED: Final = "fork started from its parent's files"
CAPTURED_AFTER_SPLIT: Final = "hold captured after its account left"
EXPIRED_AFTER_SPLIT: Final = "hold expired after its account left"
REFUNDED_AFTER_SPLIT: Final = "refund of a payment from before a split"
DUPLICATE_AFTER_SPLIT: Final = "duplicate from before its payer left"
BATCH_PAYS_DEPARTED: Final = "batch pays an account that has left"
SPENT_BEFORE_SPLIT: Final = "limit spent before its account left"
OPENED_IN_FORK: Final = "account opened in a fork"
FEED_CROSSED_SPLIT: Final = "feed cursor from before a split"

CUT_STORED: Final = "cut stored"
CUT_WITH_TAILS: Final = "cut stored with copiers"
CUT_PRUNED: Final = "cut pruned"
CUT_VERIFIED: Final = "cut verified from the location alone"
RESTORED: Final = "restored after a disaster"
RESTORED_IN_FLIGHT: Final = "restored with payments in flight"
RESTORED_TO_TIME: Final = "restored to a point in time"

SHOWN_AFTER_CUT: Final = "event shown only after its cut"
UPLOAD_HEDGED: Final = "cut uploaded twice by a hedged request"
CUT_MADE_FULL: Final = "incremental cut replaced with its full form"
FENCE_SHRUNK: Final = "superseded fence replaced with a text"
WAITING_SPLIT: Final = "waiting wallet split"
SWITCHED_ON: Final = "waiting switched on"
SWITCHED_OFF: Final = "waiting switched off"
RESTORE_REHEARSED: Final = "location of a waiting wallet read as by a restore"
RESTORED_LOSSLESS: Final = "restored without loss from the location's past"
MACHINE_LOST: Final = "restored after a waiting wallet's machine was lost"
PAUSED_RETURNED: Final = "service paused before an upload returns to a closed timeline"
OVERTAKEN_RETURNED: Final = "service paused while its cut was pruned returns to a closed timeline"
CUT_OFF_RETURNED: Final = "wallet cut off from its location returns to a closed timeline"
RESTORE_REJECTED: Final = "restore rejected because the location has gone on"
RESTORED_TWICE: Final = "two wallets restored from one timeline"

ERROR_CONTAINED: Final = "injected exception failed only a request, a query or a builder"
_INJECTED_INTO: Final = ("writer", "reader", "proxy", "backup service", "copier", "shutdown")

LIMITS: Final = (Rejection.SPENDING_LIMIT_EXCEEDED, Rejection.MAX_BALANCE_EXCEEDED)
OF_REFUNDS: Final = (Rejection.ORIGINAL_NOT_FOUND, Rejection.REFUND_EXCEEDED)
HOLD_CLOSED: Final = (Rejection.HOLD_CAPTURED, Rejection.HOLD_VOIDED, Rejection.HOLD_EXPIRED)


def rejected(request: str, reason: Rejection) -> str:
    """Return the name of the case in which a kind of request, such as a "void", is rejected."""
    return f"{request} rejected: {reason.name.lower()}"


def in_flight_across(period: Period) -> str:
    """Return the name of the case in which a limited debit outlasts its window."""
    return f"payment or hold open at the end of a {period.name.lower()}"


def death(protocol: Coordination, stage: str) -> str:
    """Return the name of the case in which a coordinator dies with a transfer in this stage."""
    return f"coordinator died: {COORDINATION_NAMES[protocol]} {stage}"


def frame_fault(kind: str, fault: str) -> str:
    """Return the name of the case in which a "query" or "response" frame suffers a fault."""
    return f"{kind} frame {fault}"


def killed(case: str) -> str:
    """Return the name of the case in which a process dies in the middle of `case`."""
    return f"killed during: {case}"


def injected(kind: str, where: str) -> str:
    """Return the name of the case in which a role or a shutdown suffers an injected error."""
    return f"injected {kind}: {where}"


DEATHS: Final = tuple(
    death(protocol, stage) for protocol, table in PROTOCOLS.items() for stage in table.stages
)

REQUIRED_PER_RUN: Final = (
    FLUSHED,
    COMPACTED,
    ARCHIVED,
    killed(FLUSHED),
    killed(COMPACTED),
    killed(ARCHIVED),
    OLD_ID,
    ARCHIVE_READ,
)
"""Cases that each run must reach."""

_OF_NEW_FORMAT: Final = (FORMAT_RAISED,) if JOURNAL_FORMAT > PREVIOUS_JOURNAL_FORMAT else ()
"""Finalizing an upgrade raises the journal format only if the release has a new one."""

REQUIRED: Final = (
    *REQUIRED_PER_RUN,
    EMPTY_CANCEL,
    SUSPENDED_TRY,
    DUPLICATE_CONFIRM,
    HOLD_EXPIRED,
    CREDIT_RETURNED,
    CREDIT_WHILE_LOCKED,
    UNSETTLED_TAKEOVER,
    OUTBOX_FULL,
    ROW_DEFERRED,
    DUPLICATE_CREDIT,
    CREDIT_GAP,
    COLUMNS_RECEIVED,
    SHORT_WHILE_IN_TRANSIT,
    BATCH_RETRIED,
    RESUMED,
    OWNER_UNSUBSCRIBED,
    STALE_FRAME,
    FORBIDDEN,
    FORMER_OWNER,
    SETTINGS_CHANGED,
    TIMED_OUT,
    RECOVERED,
    WHOLE_JOURNAL,
    SLOW_FLUSH,
    DEPOSED_SERVER,
    OLD_QUEUE,
    BEYOND_FINAL_AT,
    LOST_IN_FLIGHT,
    UNDECIDED_TAKEOVER,
    DECIDED_TAKEOVER,
    SHARE_TAKEOVER,
    RESERVATION_RELEASED,
    RESERVED_AFTER_ABORT,
    RESERVED_LAST,
    rejected("transaction", Rejection.CAPPED_PAYEE_NOT_FIRST),
    COMMITTED_WHILE_FROZEN,
    REORDERED_RETRY,
    KEY_OF_TRANSACTION,
    TRANSACTION_TIMED_OUT,
    CAPTURE_ABORTED,
    HOLD_REPEATED,
    PAGE_WITHIN_EVENT,
    RESUMED_WITHIN_EVENT,
    REFUND_RELEASED,
    REFUND_OF_SEVERAL_PAYERS,
    REFUNDED_ABOVE_MAXIMUM,
    RETURNED_ABOVE_MAXIMUM,
    RETURNED_TO_OLD_WINDOW,
    LIMITED_WHILE_IN_TRANSIT,
    LIMITS_CHANGED_IN_FLIGHT,
    FORCED_BELOW_LIMIT,
    FORCED_PAST_SPENDING_LIMIT,
    FORCED_WHILE_FROZEN,
    UP_TO_FUNDS,
    UP_TO_LIMIT,
    UP_TO_RETRIED,
    DRAWN_FROM_SEVERAL,
    DRAWN_TO_LIMIT,
    DRAWN_OUT_OF_ORDER,
    DRAW_RETRIED,
    *_OF_NEW_FORMAT,
    NARROW_BATCH,
    killed(NARROW_BATCH),
    KEYS_INDEXED,
    rejected("draw", Rejection.ACCOUNT_NOT_OWNED),
    rejected("draw", Rejection.FROM_ACCOUNT_NOT_FOUND),
    HOLD_REPLACED,
    HOLD_LOWERED_WHILE_FROZEN,
    HELD_ON_SEVERAL,
    PARTS_MOVED,
    PARTS_RELEASED,
    PARTS_CAPTURED,
    PARTS_CAPTURED_ACROSS,
    FORCED_ELSEWHERE,
    FORCED_DRAW,
    FORCED_REFUND,
    FORCED_CAPTURE,
    REFUND_COUNTED,
    REFUND_EXEMPT,
    ROOM_KEPT,
    SPLIT,
    SPLIT_TWICE,
    SPLIT_REJECTED,
    HISTORY_COPIED,
    CAPTURED_AFTER_SPLIT,
    EXPIRED_AFTER_SPLIT,
    REFUNDED_AFTER_SPLIT,
    DUPLICATE_AFTER_SPLIT,
    BATCH_PAYS_DEPARTED,
    SPENT_BEFORE_SPLIT,
    OPENED_IN_FORK,
    FEED_CROSSED_SPLIT,
    CUT_STORED,
    CUT_WITH_TAILS,
    CUT_PRUNED,
    CUT_VERIFIED,
    RESTORED,
    RESTORED_IN_FLIGHT,
    RESTORED_TO_TIME,
    SHOWN_AFTER_CUT,
    UPLOAD_HEDGED,
    CUT_MADE_FULL,
    FENCE_SHRUNK,
    WAITING_SPLIT,
    SWITCHED_ON,
    SWITCHED_OFF,
    RESTORE_REHEARSED,
    RESTORE_REJECTED,
    RESTORED_TWICE,
    ERROR_CONTAINED,
    *(injected("exception", where) for where in _INJECTED_INTO),
    *(injected("file error", where) for where in _INJECTED_INTO if where != "proxy"),
    OFFSET_CHANGED_DATE,
    SECOND_LIMIT_TOGGLED,
    *map(in_flight_across, Period),
    *(rejected("transfer", reason) for reason in LIMITS),
    *(rejected("transaction", reason) for reason in (*LIMITS, *OF_REFUNDS)),
    rejected("hold", Rejection.SPENDING_LIMIT_EXCEEDED),
    rejected("replacement", Rejection.HOLD_VOIDED),
    rejected("replacement", Rejection.FROM_ACCOUNT_NOT_OPEN),
    *(
        frame_fault(kind, fault)
        for kind in ("query", "response", "announcement")
        for fault in ("lost", "duplicated", "late")
    ),
    *(rejected("capture", reason) for reason in HOLD_CLOSED),
    *(rejected(each, Rejection.HOLD_BINDING) for each in ("capture", "replacement", "void")),
    rejected("void", Rejection.HOLD_CAPTURED),
    rejected("void", Rejection.HOLD_EXPIRED),
    *DEATHS,
)
"""Cases that a long series of runs must reach."""
