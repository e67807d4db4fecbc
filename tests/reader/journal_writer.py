"""A minimal writer that generates one partition's journal from the simplest form of the rules.

It does not lock accounts, because a reader applies whatever events were recorded.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec.structs import replace

from contracts.chain import Tip, advance_tip, genesis
from contracts.coordination import Coordination, Step
from contracts.messages.batches import COMPLETED, SENT, ReceivedRange
from contracts.messages.commands import (
    AccountStatus,
    ChangeAccount,
    CloseTimestamp,
    Command,
    DefineAsset,
    OpenAccount,
    Transfer,
)
from contracts.messages.events import (
    JOURNAL_FORMAT,
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    CreditApplied,
    CreditRejected,
    EpochOpened,
    Event,
    FormatRaised,
    HoldExpired,
    OutboxSettled,
    SharePosted,
    ShareReleased,
    ShareReserved,
    StepRejected,
    StepTaken,
    TimestampClosed,
    TransactionBegun,
    TransactionFinished,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferDeferred,
    TransferFinished,
    TransferRejected,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.messages.frames import (
    DECIDED_BATCH,
    EVENT_FRAME,
    RECEIVED_BATCH,
    DecidedBatch,
    EventFrame,
    JournalFrame,
    ReceivedBatch,
    Source,
)
from contracts.messages.queries import TransferResponse
from contracts.messages.results import BatchResult, Result, duplicate_transfer
from contracts.rejections import Rejection
from tests.reader.books import START_MS, Fact
from tests.reader.transaction_books import TransactionBooks
from tests.reader.transaction_events import TransactionCause, decide
from tests.support.transfer_batches import batch_frame_of, outcomes_of

FAR_IDS: Final = ("far-1", "far-2")
"""Accounts of other partitions, which transfers reach by individual steps."""

RECEIVERS: Final = {"remote": 1, "remote-two": 2}
"""Accounts that transfers reach through an outbox, and their partitions."""

AS_KNOWN_NOW: Final = 0
"""In a ChangeAccount, a placeholder for the sequence of the account's current settings."""


class Advance(NamedTuple):
    """Advance one of the started transfers along one of its possible transitions."""

    transfer: int
    choice: int


class Incoming(NamedTuple):
    """Start a transfer from another partition here, or advance it along a possible transition."""

    payer_id: str
    payee_id: str
    amount_minor: int
    transaction_id: str
    coordination: Coordination
    choice: int
    memo: str = ""


class Settle(NamedTuple):
    """Settle the oldest transfers of an outbox."""

    receiver: int
    most: int
    returned: int = 0
    """Bit n is set if the credit of the nth transfer was rejected."""


class Credit(NamedTuple):
    """Take a transfer from the outbox of its payer's partition."""

    transfer: Transfer


Cause = Command | Advance | Incoming | Settle | Credit | TransactionCause


class Transition(NamedTuple):
    """A possible next step of one branch of a transfer."""

    step: Step
    reason: Rejection | None = None
    ends: bool = False
    """Whether it ends the payer's branch, with a TransferFinished."""


_SHORT: Final = Rejection.INSUFFICIENT_FUNDS
_FULL: Final = Rejection.BALANCE_LIMIT_EXCEEDED
_LATE: Final = Rejection.COORDINATION_TIMED_OUT

DEBIT_TRANSITIONS: Final[Mapping[tuple[Coordination, Step | None], Sequence[Transition]]] = {
    (Coordination.ORCHESTRATION, None): (
        Transition(Step.DEBIT),
        Transition(Step.DEBIT, _SHORT, ends=True),
    ),
    (Coordination.ORCHESTRATION, Step.DEBIT): (
        Transition(Step.COMPLETE, ends=True),
        Transition(Step.REFUND, _FULL, ends=True),
    ),
    (Coordination.TCC, None): (
        Transition(Step.TRY_DEBIT),
        Transition(Step.TRY_DEBIT),
        Transition(Step.TRY_DEBIT, _SHORT, ends=True),
        Transition(Step.CANCEL_DEBIT, _LATE, ends=True),
    ),
    (Coordination.TCC, Step.TRY_DEBIT): (
        Transition(Step.CONFIRM_DEBIT),
        Transition(Step.CANCEL_DEBIT, _FULL, ends=True),
        Transition(Step.EXPIRE_DEBIT, Rejection.HOLD_EXPIRED, ends=True),
    ),
    (Coordination.TCC, Step.CONFIRM_DEBIT): (Transition(Step.COMPLETE, ends=True),),
    (Coordination.TWO_PHASE_COMMIT, None): (
        Transition(Step.PREPARE_DEBIT),
        Transition(Step.PREPARE_DEBIT, _SHORT, ends=True),
        Transition(Step.ABORT_DEBIT, _LATE, ends=True),
    ),
    (Coordination.TWO_PHASE_COMMIT, Step.PREPARE_DEBIT): (
        Transition(Step.COMMIT_DEBIT, ends=True),
        Transition(Step.ABORT_DEBIT, _FULL, ends=True),
    ),
}
"""Last step of the payer's branch → possible next steps."""

CREDIT_TRANSITIONS: Final[Mapping[tuple[Coordination, Step | None], Sequence[Transition]]] = {
    (Coordination.ORCHESTRATION, None): (Transition(Step.CREDIT), Transition(Step.CREDIT, _FULL)),
    (Coordination.TCC, None): (
        Transition(Step.TRY_CREDIT),
        Transition(Step.TRY_CREDIT, _FULL),
        Transition(Step.CANCEL_CREDIT),
    ),
    (Coordination.TCC, Step.TRY_CREDIT): (
        Transition(Step.CONFIRM_CREDIT),
        Transition(Step.CANCEL_CREDIT),
    ),
    (Coordination.TWO_PHASE_COMMIT, None): (
        Transition(Step.PREPARE_CREDIT),
        Transition(Step.PREPARE_CREDIT, _FULL),
        Transition(Step.ABORT_CREDIT),
    ),
    (Coordination.TWO_PHASE_COMMIT, Step.PREPARE_CREDIT): (
        Transition(Step.COMMIT_CREDIT),
        Transition(Step.ABORT_CREDIT),
    ),
}
"""Last step of the payee's branch → possible next steps. A rejection is always final."""

_ENDS: Final = {Step.CREDIT, Step.CANCEL_CREDIT, Step.CONFIRM_CREDIT}
_NEEDS_ACCOUNT: Final = {Step.CREDIT, Step.TRY_CREDIT, Step.PREPARE_CREDIT}


@dataclass
class Writer:
    """Turns causes into events, and events into frames."""

    partition: int = 0
    journal_format: int = JOURNAL_FORMAT
    tip: Tip = field(init=False)
    books: TransactionBooks = field(init=False)
    at_ms: int = START_MS
    facts: list[Fact] = field(default_factory=list)
    frames: list[bytes] = field(default_factory=list)
    requests: dict[str, int] = field(default_factory=dict)
    requesters: dict[tuple[str, str], list[tuple[str, int, bool]]] = field(default_factory=dict)
    """Key of an unfinished transfer → requests awaiting it: (proxy, number, is duplicate)."""
    incoming: dict[tuple[str, str], tuple[Incoming, Transition | None]] = field(
        default_factory=dict
    )
    """Key of a transfer from another partition → its content and last step."""
    expected: list[dict[str, list[Result]]] = field(default_factory=list)
    """The results of each frame's single commands, by proxy."""
    expected_batches: list[dict[tuple[str, int], BatchResult]] = field(default_factory=list)
    """The results that each frame has for batches, by proxy and first request number."""
    batches: list[DecidedBatch] = field(default_factory=list)
    reported: dict[tuple[str, int], BatchResult] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.tip = genesis(self.partition)
        self.books = TransactionBooks(self.partition, self.facts)
        self.open_epoch()

    def open_epoch(self) -> bytes:
        source = Source(sender_id="", first_number=0, at_ms=self.at_ms, count=1)
        opened = EpochOpened("w", b"k", self.journal_format)
        self.facts.append(Fact(self.tip.sequence + 1, self.at_ms, opened))
        return self.frame([source], 1, self.tip.epoch + 1, {})

    def raise_format(self) -> bytes:
        """Record that the upgrade was finalized."""
        self.journal_format = JOURNAL_FORMAT
        source = Source(sender_id="", first_number=0, at_ms=self.at_ms, count=1)
        self.facts.append(Fact(self.tip.sequence + 1, self.at_ms, FormatRaised(JOURNAL_FORMAT)))
        return self.frame([source], 1, self.tip.epoch, {})

    def write(self, sources: Sequence[tuple[str, int, Sequence[Cause]]]) -> bytes:
        """Write a frame from sources of (sender id, ms since the last one, causes)."""
        data = self.write_if_any(sources)
        assert data is not None, "something was caused"
        return data

    def write_if_any(self, sources: Sequence[tuple[str, int, Sequence[Cause]]]) -> bytes | None:
        """Write a frame, unless all causes are steps that were taken already."""
        made, expected, before = [], dict[str, list[Result]](), len(self.facts)
        for sender_id, passed_ms, causes in sources:
            self.at_ms += passed_ms
            first, known = self.requests.get(sender_id, 1), len(self.facts)
            self.requests[sender_id] = first + len(causes)
            for cause in causes:  # one without an event takes no request number
                self._take(sender_id, first + len(self.facts) - known, cause, expected)
            made.append(Source(sender_id, first, self.at_ms, len(self.facts) - known))
        count = len(self.facts) - before
        return self.frame(made, count, self.tip.epoch, expected) if count else None

    def frame(
        self,
        sources: list[Source],
        count: int,
        epoch: int,
        expected: dict[str, list[Result]],
    ) -> bytes:
        frame = EventFrame(
            epoch=epoch,
            first_sequence=self.tip.sequence + 1,
            prev_hash=self.tip.hash,
            command_sequence=0,
            sources=sources,
            events=[fact.event for fact in self.facts[-count:]],
        )
        return self._append(frame, EVENT_FRAME.encode(frame), expected)

    def write_batch(self, sender_id: str, passed_ms: int, transfers: Sequence[Transfer]) -> bytes:
        """Write a decided batch of transfers with one currency and one caller."""
        self.at_ms += passed_ms
        first, count = self.requests.get(sender_id, 1), len(transfers)
        self.requests[sender_id] = first + count
        for number, command in enumerate(transfers, first):
            self._take(sender_id, number, command, {})
            if isinstance(sent := self.facts[-1].event, TransferSent):
                del self.requesters[_name(sent)]
        events = [fact.event for fact in self.facts]
        requested = batch_frame_of(transfers, first, sender_id)
        # The original of a duplicate is a refund or a settlement, whose code is the final one.
        decided = DecidedBatch(
            epoch=self.tip.epoch,
            first_sequence=self.tip.sequence + 1,
            prev_hash=self.tip.hash,
            command_sequence=0,
            at_ms=self.at_ms,
            transfers=requested,
            outcomes=outcomes_of(requested, events[-count:], events),
        )
        self.batches.append(decided)
        return self._append(decided, DECIDED_BATCH.encode(decided), {})

    def write_received(self, passed_ms: int, ranges: Sequence[Sequence[Transfer]]) -> bytes:
        """Write a received batch. The transfers of a range share their partition and currency."""
        self.at_ms += passed_ms
        made = []
        for transfers in ranges:
            for each in transfers:
                self._take("", 0, Credit(each), {})
            events, batch = [fact.event for fact in self.facts], batch_frame_of(transfers)
            first = events[-len(transfers)]
            assert isinstance(first, CreditApplied | CreditRejected)
            outcomes = outcomes_of(batch, events[-len(transfers) :], events)
            made.append(ReceivedRange(first.sender, first.offset, batch, outcomes))
        tip = self.tip
        frame = ReceivedBatch(tip.epoch, tip.sequence + 1, tip.hash, 0, self.at_ms, made)
        return self._append(frame, RECEIVED_BATCH.encode(frame), {})

    def _append(self, frame: JournalFrame, data: bytes, expected: dict[str, list[Result]]) -> bytes:
        self.tip = advance_tip(self.tip, frame, data)
        self.frames.append(data)
        self.expected.append(expected)
        now = {
            (each.transfers.sender_id, each.transfers.first_number): self._batch_result(each)
            for each in self.batches
        }
        changed = {key: each for key, each in now.items() if self.reported.get(key) != each}
        self.expected_batches.append(changed)
        self.reported = now
        return data

    def _batch_result(self, decided: DecidedBatch) -> BatchResult:
        """Return a batch's outcomes so far."""
        codes = bytearray(decided.outcomes.final_codes)
        for index in (index for index, code in enumerate(codes) if code == SENT):
            sent = self.facts[decided.first_sequence + index - 1].event
            assert isinstance(sent, TransferSent)
            if outcome := self.books.outcome(*_name(sent)):
                codes[index] = getattr(outcome.event, "reason", COMPLETED)
        return BatchResult(decided.transfers.first_number, bytes(codes), decided.outcomes.replayed)

    def _settle(self, cause: Settle, expected: dict[str, list[Result]]) -> None:
        unsettled = [
            (fact.sequence, fact.event)
            for fact in self.books.unfinished((TransferSent,))
            if isinstance(fact.event, TransferSent) and fact.event.receiver == cause.receiver
        ][: cause.most]
        events: list[Event] = [
            TransferReturned(
                *_content(sent), sent.receiver, sent.offset, sequence, _FULL, sent.memo
            )
            for index, (sequence, sent) in enumerate(unsettled)
            if cause.returned >> index & 1
        ]
        if unsettled:
            end_offset = unsettled[-1][1].offset + 1
            events.append(OutboxSettled(cause.receiver, end_offset, 1_000 + len(self.facts)))
        for event in events:
            self.facts.append(Fact(len(self.facts) + 1, self.at_ms, event))
        for _, sent in unsettled:
            for proxy_id, number, _ in self.requesters.pop(_name(sent), []):
                record = self.books.transfer(*_name(sent), tip=len(self.facts))
                assert isinstance(record, TransferResponse)
                outcome = (record.rejection, record.balance_minor, record.sequence, record.at_ms)
                result = Result(number, *outcome, duplicate=False, coordination=record.coordination)
                result = replace(result, to_sequence=record.to_sequence)
                expected.setdefault(proxy_id, []).append(result)

    def _take(
        self, sender_id: str, number: int, cause: Cause, expected: dict[str, list[Result]]
    ) -> None:
        if isinstance(cause, Settle):
            self._settle(cause, expected)
            return
        event = self._receive(cause.transfer) if isinstance(cause, Credit) else self._decide(cause)
        if event is None:
            return
        sequence = len(self.facts) + 1
        self.facts.append(Fact(sequence, self.at_ms, event))
        waiting: list[tuple[str, int, bool]] = []
        match event:
            case TransferStarted() | TransferSent() | TransactionBegun():
                self.requesters[_name(event)] = [(sender_id, number, False)]
            case TransferAwaited():
                self.requesters[_name(event)].append((sender_id, number, True))
            case TransferFinished() | TransactionFinished():
                waiting = self.requesters.pop(_name(event))
            case (
                StepTaken()
                | StepRejected()
                | CreditApplied()
                | CreditRejected()
                | TransferDeferred()
                | ShareReserved()
                | SharePosted()
                | ShareReleased()
                | HoldExpired()
            ):
                pass
            case _:
                expected.setdefault(sender_id, []).append(self.books.result(number, sequence))
        for proxy_id, request_number, duplicate in waiting:
            result = self.books.result(request_number, sequence)
            again = duplicate_transfer(request_number, sequence)
            expected.setdefault(proxy_id, []).append(again if duplicate else result)

    def _decide(self, cause: Command | Advance | Incoming | TransactionCause) -> Event | None:  # noqa: PLR0911  # a case per kind
        assert not isinstance(cause, DefineAsset)
        if isinstance(cause, TransactionCause):
            return decide(self.books, cause)
        match cause:
            case OpenAccount():
                return self._decide_opening(cause)
            case Transfer():
                return self._decide_transfer(cause)
            case CloseTimestamp():
                return TimestampClosed()
            case ChangeAccount():
                return self._decide_change(cause)
            case Advance():
                return self._go_on(cause)
            case Incoming():
                return self._credit(cause)

    # --- commands ---

    def _decide_opening(self, command: OpenAccount) -> Event:
        first = self.books.opening(command.account_id)
        requested = (command.currency, command.overdraft_limit_minor, command.owner)
        if first is None:
            return AccountOpened(command.account_id, *requested, memo=command.memo)
        opened = first.event
        assert isinstance(opened, AccountOpened)
        if (opened.currency, opened.overdraft_limit_minor, opened.owner) == requested:
            return AccountOpenDeduplicated(command.account_id, first.sequence)
        return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_EXISTS)

    def _decide_change(self, command: ChangeAccount) -> Event:
        account_id, tip = command.account_id, len(self.facts)
        if self.books.opening(account_id) is None:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_CHANGED)
        known = self.books.settings(account_id, tip)
        if command.known_sequence not in {AS_KNOWN_NOW, known.sequence}:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_CHANGED)
        posted, held = self.books.posted(account_id, tip), self.books.held(account_id, tip)
        owner, limit_minor, status = command.applied_to(*known[1:])
        is_closed = status is AccountStatus.CLOSED
        if (is_closed and (posted or held)) or posted - held + limit_minor < 0:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_IN_USE)
        return AccountChanged(account_id, owner, limit_minor, status, memo=command.memo)

    def _decide_transfer(self, command: Transfer) -> Event:
        content = _content(command)
        memo, tip = command.memo, len(self.facts)
        if command.caller and not self.books.shows(content[0], command.caller.name, tip):
            return TransferRejected(*content, Rejection.ACCOUNT_NOT_OWNED, memo)
        name = (command.from_account_id, command.transaction_id)
        first, start = self.books.outcome(*name), self.books.start(*name) or self.books.sent(*name)
        event = start[1] if start else first and first.event
        if event is not None:
            assert isinstance(
                event, TransferCompleted | TransferRejected | TransferStarted | TransferSent
            )
            known = (event.to_account_id, event.amount_minor, event.currency, event.memo)
            if known != (*content[1:4], memo):
                return TransferRejected(*content, Rejection.IDEMPOTENCY_CONFLICT, memo)
            waits = (
                TransferDeferred() if isinstance(event, TransferSent) else TransferAwaited(*name)
            )
            return TransferDeduplicated(*name, first.sequence) if first else waits
        return self._decide_new_transfer(command)

    def _decide_new_transfer(self, command: Transfer) -> Event:
        content, memo = _content(command), command.memo
        reason = self._why_rejected(command)
        if reason is not None:
            return TransferRejected(*content, reason, memo)
        if command.to_account_id in FAR_IDS:
            return TransferStarted(*content, command.coordination, memo)
        if receiver := RECEIVERS.get(command.to_account_id):
            offset = sum(
                getattr(fact.event, "receiver", 0) == receiver
                for fact in self.facts
                if isinstance(fact.event, TransferSent)
            )
            return TransferSent(*content, receiver, offset, memo)
        return TransferCompleted(*content, memo)

    def _receive(self, transfer: Transfer) -> Event:
        sender = RECEIVERS[transfer.from_account_id]
        offset = sum(getattr(fact.event, "sender", 0) == sender for fact in self.facts)
        payee, memo = self.books.opened(transfer.to_account_id), transfer.memo
        if payee is not None and payee.currency == transfer.currency:
            return CreditApplied(*_content(transfer), sender, offset, memo)
        reason = Rejection.CURRENCY_MISMATCH if payee else Rejection.TO_ACCOUNT_NOT_FOUND
        return CreditRejected(*_content(transfer), sender, offset, reason, memo)

    def _why_rejected(self, command: Transfer) -> Rejection | None:
        if command.from_account_id == command.to_account_id:
            return Rejection.SAME_ACCOUNT
        if command.to_account_id == "astray":
            return Rejection.WRONG_PARTITION
        payer = self.books.opened(command.from_account_id)
        if payer is None:
            return Rejection.FROM_ACCOUNT_NOT_FOUND
        currencies = {payer.currency}
        if command.to_account_id not in {*FAR_IDS, *RECEIVERS}:
            payee = self.books.opened(command.to_account_id)
            if payee is None:
                return Rejection.TO_ACCOUNT_NOT_FOUND
            currencies.add(payee.currency)
        return self._why_settings_reject(
            command, is_currency_right=currencies == {command.currency}
        )

    def _why_settings_reject(
        self, command: Transfer, *, is_currency_right: bool
    ) -> Rejection | None:
        payer_id, payee_id, tip = command.from_account_id, command.to_account_id, len(self.facts)
        settings = self.books.settings(payer_id, tip)
        if settings.status is not AccountStatus.OPEN:
            return Rejection.FROM_ACCOUNT_NOT_OPEN
        is_near = payee_id not in {*FAR_IDS, *RECEIVERS}
        if is_near and self.books.settings(payee_id, tip).status is AccountStatus.CLOSED:
            return Rejection.TO_ACCOUNT_CLOSED
        if not is_currency_right:
            return Rejection.CURRENCY_MISMATCH
        available = self.books.posted(payer_id, tip) + settings.overdraft_limit_minor
        available -= self.books.held(payer_id, tip)
        return None if command.amount_minor <= available else Rejection.INSUFFICIENT_FUNDS

    # --- steps ---

    def _go_on(self, cause: Advance) -> Event | None:
        unfinished = self.books.unfinished()
        if not unfinished:
            return None
        start = unfinished[cause.transfer % len(unfinished)].event
        assert isinstance(start, TransferStarted)
        last = self.books.debit_steps(*_name(start))[-1].event
        transitions = DEBIT_TRANSITIONS[
            start.coordination, last.step if isinstance(last, StepTaken) else None
        ]
        transition = transitions[cause.choice % len(transitions)]
        if transition.ends:
            return TransferFinished(*_name(start), transition.step, transition.reason)
        return StepTaken(
            transition.step,
            start.from_account_id,
            start.to_account_id,
            start.amount_minor,
            start.currency,
            start.transaction_id,
            start.memo,
        )

    def _credit(self, cause: Incoming) -> Event | None:
        name = (cause.payer_id, cause.transaction_id)
        first, last = self.incoming.get(name, (cause, None))
        if last is not None and (last.reason or last.step in _ENDS):
            return None
        transitions = CREDIT_TRANSITIONS.get((first.coordination, last and last.step))
        if transitions is None:
            return None
        transition = transitions[cause.choice % len(transitions)]
        payee = self.books.opened(first.payee_id)
        if transition.step in _NEEDS_ACCOUNT and (payee is None or payee.currency != "USD"):
            transition = Transition(transition.step, Rejection.TO_ACCOUNT_NOT_FOUND)
        self.incoming[name] = (first, transition)
        content = (transition.step, *first[:3], "USD", first.transaction_id)
        if transition.reason is None:
            return StepTaken(*content, first.memo)
        return StepRejected(*content, transition.reason, first.memo)


def _content(of: Transfer | TransferSent) -> tuple[str, str, int, str, str]:
    return of.from_account_id, of.to_account_id, of.amount_minor, of.currency, of.transaction_id


def _name(
    event: TransferSent
    | TransferStarted
    | TransferAwaited
    | TransferFinished
    | TransactionBegun
    | TransactionFinished,
) -> tuple[str, str]:
    return event.from_account_id, event.transaction_id
