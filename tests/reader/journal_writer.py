"""A minimal writer that generates one partition's journal from the simplest form of the rules.

It does not lock accounts, because a reader applies whatever events were recorded.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from contracts.chain import Tip, advance_tip, genesis
from contracts.coordination import Coordination, Step
from contracts.messages.commands import (
    AccountStatus,
    ChangeAccount,
    CloseTimestamp,
    Command,
    OpenAccount,
    Transfer,
)
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    EpochOpened,
    Event,
    StepRejected,
    StepTaken,
    TimestampClosed,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferFinished,
    TransferRejected,
    TransferStarted,
)
from contracts.messages.frames import DECIDED_BATCH, EVENT_FRAME, DecidedBatch, EventFrame, Source
from contracts.messages.results import Result, duplicate_transfer
from contracts.rejections import Rejection
from tests.reader.books import START_MS, Books, Fact
from tests.transfer_batches import batch_frame_of, outcomes_of

FAR_IDS: Final = ("far-1", "far-2")
"""Accounts of other partitions."""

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
    reference: str = ""


Cause = Command | Advance | Incoming


class Transition(NamedTuple):
    """A possible next step of one leg of a transfer."""

    step: Step
    reason: Rejection | None = None
    ends: bool = False
    """Whether it ends the payer's leg, with a TransferFinished."""


_SHORT: Final = Rejection.INSUFFICIENT_FUNDS
_FULL: Final = Rejection.BALANCE_LIMIT_EXCEEDED
_LATE: Final = Rejection.COORDINATION_TIMED_OUT

DEBIT_TRANSITIONS: Final[Mapping[tuple[Coordination, Step | None], Sequence[Transition]]] = {
    (Coordination.CHOREOGRAPHY, None): (
        Transition(Step.COMPLETE, ends=True),
        Transition(Step.REFUND, Rejection.TO_ACCOUNT_NOT_FOUND, ends=True),
    ),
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
"""Last step of the payer's leg → possible next steps."""

CREDIT_TRANSITIONS: Final[Mapping[tuple[Coordination, Step | None], Sequence[Transition]]] = {
    (Coordination.CHOREOGRAPHY, None): (Transition(Step.CREDIT), Transition(Step.CREDIT, _FULL)),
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
"""Last step of the payee's leg → possible next steps. A rejection is always final."""

_ENDS: Final = {Step.CREDIT, Step.CANCEL_CREDIT, Step.CONFIRM_CREDIT}
_NEEDS_ACCOUNT: Final = {Step.CREDIT, Step.TRY_CREDIT, Step.PREPARE_CREDIT}


@dataclass
class Writer:
    """Turns causes into events, and events into frames."""

    partition: int = 0
    tip: Tip = field(init=False)
    books: Books = field(init=False)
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
    """The results of each frame, by proxy. A decided batch has none: it carries its own."""

    def __post_init__(self) -> None:
        self.tip = genesis(self.partition)
        self.books = Books(self.partition, self.facts)
        self.open_epoch()

    def open_epoch(self) -> bytes:
        source = Source(sender_id="", first_number=0, at_ms=self.at_ms, count=1)
        self.facts.append(Fact(self.tip.sequence + 1, self.at_ms, EpochOpened("w", b"k")))
        return self.frame([source], 1, self.tip.epoch + 1, {})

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
            for number, cause in enumerate(causes, first):
                self._take(sender_id, number, cause, expected)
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
        events, requested = (
            [fact.event for fact in self.facts],
            batch_frame_of(transfers, first, sender_id),
        )
        decided = DecidedBatch(
            epoch=self.tip.epoch,
            first_sequence=self.tip.sequence + 1,
            prev_hash=self.tip.hash,
            command_sequence=0,
            at_ms=self.at_ms,
            transfers=requested,
            outcomes=outcomes_of(requested, events[-count:], events),
        )
        return self._append(decided, DECIDED_BATCH.encode(decided), {})

    def _append(
        self, frame: EventFrame | DecidedBatch, data: bytes, expected: dict[str, list[Result]]
    ) -> bytes:
        self.tip = advance_tip(self.tip, frame, data)
        self.frames.append(data)
        self.expected.append(expected)
        return data

    def _take(
        self, sender_id: str, number: int, cause: Cause, expected: dict[str, list[Result]]
    ) -> None:
        event = self._decide(cause)
        if event is None:
            return
        sequence = len(self.facts) + 1
        self.facts.append(Fact(sequence, self.at_ms, event))
        waiting: list[tuple[str, int, bool]] = []
        match event:
            case TransferStarted():
                self.requesters[_name(event)] = [(sender_id, number, False)]
            case TransferAwaited():
                self.requesters[_name(event)].append((sender_id, number, True))
            case TransferFinished():
                waiting = self.requesters.pop(_name(event))
            case StepTaken() | StepRejected():
                pass
            case _:
                expected.setdefault(sender_id, []).append(self.books.result(number, sequence))
        for proxy_id, request_number, duplicate in waiting:
            result = self.books.result(request_number, sequence)
            again = duplicate_transfer(request_number, sequence)
            expected.setdefault(proxy_id, []).append(again if duplicate else result)

    def _decide(self, cause: Cause) -> Event | None:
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
        if first is None:
            return AccountOpened(
                command.account_id, command.currency, command.overdraft_limit_minor, command.owner
            )
        opened = first.event
        assert isinstance(opened, AccountOpened)
        requested = (command.currency, command.overdraft_limit_minor, command.owner)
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
        return AccountChanged(account_id, owner, limit_minor, status)

    def _decide_transfer(self, command: Transfer) -> Event:
        content = (
            command.from_account_id,
            command.to_account_id,
            command.amount_minor,
            command.currency,
            command.transaction_id,
        )
        reference, tip = command.reference, len(self.facts)
        if command.caller and not self.books.shows(content[0], command.caller.name, tip):
            return TransferRejected(*content, Rejection.ACCOUNT_NOT_OWNED, reference)
        name = (command.from_account_id, command.transaction_id)
        first, start = self.books.outcome(*name), self.books.start(*name)
        event = start[1] if start else first and first.event
        if event is not None:
            assert isinstance(event, TransferCompleted | TransferRejected | TransferStarted)
            known = (event.to_account_id, event.amount_minor, event.currency, event.reference)
            if known != (*content[1:4], reference):
                return TransferRejected(*content, Rejection.IDEMPOTENCY_CONFLICT, reference)
            return TransferDeduplicated(*name, first.sequence) if first else TransferAwaited(*name)
        reason = self._why_rejected(command)
        if reason is not None:
            return TransferRejected(*content, reason, reference)
        if command.to_account_id in FAR_IDS:
            return TransferStarted(*content, command.coordination, reference)
        return TransferCompleted(*content, reference)

    def _why_rejected(self, command: Transfer) -> Rejection | None:
        if command.from_account_id == command.to_account_id:
            return Rejection.SAME_ACCOUNT
        if command.to_account_id == "astray":
            return Rejection.WRONG_PARTITION
        payer = self.books.opened(command.from_account_id)
        if payer is None:
            return Rejection.FROM_ACCOUNT_NOT_FOUND
        currencies = {payer.currency}
        if command.to_account_id not in FAR_IDS:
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
        is_near = payee_id not in FAR_IDS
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
            start.reference,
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
            return StepTaken(*content, first.reference)
        return StepRejected(*content, transition.reason, first.reference)


def _name(event: TransferStarted | TransferAwaited | TransferFinished) -> tuple[str, str]:
    return event.from_account_id, event.transaction_id
