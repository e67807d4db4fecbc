"""The books: a naive reference model that computes responses by summing a journal's events.

It depends only on the contracts and keeps no balances. The reader must give the same responses.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final, NamedTuple

import msgspec

from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.cursors import EventCursor
from contracts.memos import metadata_of, reference_of
from contracts.messages.changes import Kind
from contracts.messages.commands import AccountStatus
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    CreditApplied,
    Event,
    OutboxSettled,
    StepRejected,
    StepTaken,
    TransferCompleted,
    TransferDeduplicated,
    TransferFinished,
    TransferRejected,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.messages.queries import (
    AccountResponse,
    AccountsQuery,
    AccountsResponse,
    CreditStepsResponse,
    EntriesResponse,
    Entry,
    Missing,
    NotFound,
    OutcomesQuery,
    Rank,
    Response,
    StatementQuery,
    StepRecord,
    TotalsResponse,
    TransferResponse,
    TransfersQuery,
    TransfersResponse,
    UnfinishedResponse,
    UnfinishedTransfer,
)
from contracts.messages.results import Result, duplicate_transfer
from contracts.rejections import KEY_NOT_CONSUMED

START_MS: Final = 1_700_000_000_000


_ABOUT_TRANSFERS: Final = (
    TransferCompleted,
    TransferRejected,
    TransferStarted,
    TransferFinished,
    StepTaken,
    StepRejected,
    TransferSent,
    TransferReturned,
    CreditApplied,
)


@dataclass(frozen=True)
class Fact:
    """One event of a journal."""

    sequence: int
    at_ms: int
    event: Event


class AccountSettings(NamedTuple):
    """An account's mutable attributes, and the sequence from which they apply."""

    sequence: int
    owner: str
    overdraft_limit_minor: int
    status: AccountStatus


@dataclass(frozen=True)
class Change:
    """The effect of one event on one account."""

    fact: Fact
    account_id: str
    posted: int
    held: int
    counterparty_id: str
    transaction_id: str
    memo: str
    kind: Kind = Kind.TRANSFER
    hold_id: str = ""


class Books:
    """Computes responses from a list of facts, which may grow."""

    def __init__(self, partition: int, facts: Sequence[Fact]) -> None:
        self.partition = partition
        self.facts = facts
        self._read = 0
        self._openings: dict[str, Fact] = {}
        self._settings: dict[str, list[AccountSettings]] = {}
        self._named: dict[tuple[str, str], list[Fact]] = {}
        self._changes: list[Change] = []
        self._changes_of: dict[str, list[Change]] = {}

    def _read_on(self) -> None:
        """Index the new facts by account and by transfer."""
        while self._read < len(self.facts):
            self._read += 1
            self._index(self.facts[self._read - 1])

    def _index(self, fact: Fact) -> None:
        event = fact.event
        if isinstance(event, AccountOpened):
            self._openings.setdefault(event.account_id, fact)
        if isinstance(event, AccountOpened | AccountChanged):
            self._settings.setdefault(event.account_id, []).append(
                AccountSettings(
                    fact.sequence,
                    event.owner,
                    event.overdraft_limit_minor,
                    getattr(event, "status", AccountStatus.OPEN),
                )
            )
        if isinstance(event, AccountChanged):
            self._changes.append(Change(fact, event.account_id, 0, 0, "", "", ""))
        if isinstance(event, _ABOUT_TRANSFERS):
            name = (event.from_account_id, event.transaction_id)
            self._named.setdefault(name, []).append(fact)
            for account_id, posted, held, counterparty_id in self._effects(fact):
                change = Change(
                    fact,
                    account_id,
                    posted,
                    held,
                    counterparty_id,
                    name[1],
                    self._memo(event),
                    Kind.RETURN if posted > 0 and account_id == name[0] else Kind.TRANSFER,
                )
                self._note(change)

    def _note(self, change: Change) -> None:
        self._changes.append(change)
        self._changes_of.setdefault(change.account_id, []).append(change)

    # --- facts ---

    def opening(self, account_id: str) -> Fact | None:
        self._read_on()
        return self._openings.get(account_id)

    def opened(self, account_id: str) -> AccountOpened | None:
        fact = self.opening(account_id)
        return fact.event if fact and isinstance(fact.event, AccountOpened) else None

    def settings(self, account_id: str, sequence: int) -> AccountSettings:
        """Return an open account's settings as of a sequence."""
        self._read_on()
        return [each for each in self._settings[account_id] if each.sequence <= sequence][-1]

    def shows(self, account_id: str, owner: str | None, tip: int) -> bool:
        """Return whether an account is open and has the owner; None stands for every owner."""
        if self.opening(account_id) is None:
            return False
        return owner is None or self.settings(account_id, tip).owner == owner

    def named(self, payer_id: str, transaction_id: str) -> list[Fact]:
        """Return all facts about a transfer, oldest first."""
        self._read_on()
        return self._named.get((payer_id, transaction_id), [])

    def outcome(self, payer_id: str, transaction_id: str) -> Fact | None:
        for fact in self.named(payer_id, transaction_id):
            event = fact.event
            if isinstance(event, TransferRejected) and event.reason in KEY_NOT_CONSUMED:
                continue
            if isinstance(event, TransferCompleted | TransferRejected | TransferFinished):
                return fact
        return self._outcome_of_sent(payer_id, transaction_id)

    def _outcome_of_sent(self, payer_id: str, transaction_id: str) -> Fact | None:
        """Return a transfer's refund, or else the settlement that covers it."""
        for fact in self.named(payer_id, transaction_id):
            if isinstance(fact.event, TransferReturned):
                return fact
        sent = self.sent(payer_id, transaction_id)
        return self.settlement(sent[1]) if sent else None

    def sent(self, payer_id: str, transaction_id: str) -> tuple[Fact, TransferSent] | None:
        for fact in self.named(payer_id, transaction_id):
            if isinstance(fact.event, TransferSent):
                return fact, fact.event
        return None

    def settlement(self, sent: TransferSent) -> Fact | None:
        for fact in self.facts:
            event = fact.event
            is_settlement = isinstance(event, OutboxSettled) and event.receiver == sent.receiver
            if is_settlement and sent.offset < getattr(event, "end_offset", 0):
                return fact
        return None

    def start(self, payer_id: str, transaction_id: str) -> tuple[Fact, TransferStarted] | None:
        for fact in self.named(payer_id, transaction_id):
            if isinstance(fact.event, TransferStarted):
                return fact, fact.event
        return None

    def first_fact(self, payer_id: str, transaction_id: str) -> Fact | None:
        started = self.sent(payer_id, transaction_id) or self.start(payer_id, transaction_id)
        return started[0] if started else self.outcome(payer_id, transaction_id)

    def owner_at_start(self, payer_id: str, transaction_id: str) -> str | None:
        """Return who owned the payer's account when a transfer began; None if either is missing."""
        opening, first = self.opening(payer_id), self.first_fact(payer_id, transaction_id)
        if first is None or opening is None or first.sequence < opening.sequence:
            return None
        return self.settings(payer_id, first.sequence).owner

    def debit_steps(self, payer_id: str, transaction_id: str) -> list[Fact]:
        """The payer's branch of a cross-partition transfer, oldest step first."""
        return [
            fact
            for fact in self.named(payer_id, transaction_id)
            if isinstance(fact.event, TransferStarted | StepTaken | TransferFinished)
            and getattr(fact.event, "step", None) not in CREDIT_STEPS
        ]

    def changes(self, sequence: int) -> Iterator[Change]:
        """Return the effects of all events up to a sequence, in order."""
        self._read_on()
        return (change for change in self._changes if change.fact.sequence <= sequence)

    def changes_of(self, account_id: str, sequence: int) -> Iterator[Change]:
        """Return the effects on one account, in order."""
        self._read_on()
        changes = self._changes_of.get(account_id, [])
        return takewhile(lambda change: change.fact.sequence <= sequence, changes)

    def posted(self, account_id: str, sequence: int) -> int:
        return sum(each.posted for each in self.changes_of(account_id, sequence))

    def held(self, account_id: str, sequence: int) -> int:
        return sum(each.held for each in self.changes_of(account_id, sequence))

    def unfinished(self, kinds: tuple[type, ...] = (TransferStarted,)) -> list[Fact]:
        self._read_on()
        return [
            fact
            for fact in self.facts
            if isinstance(fact.event, TransferStarted | TransferSent)
            and type(fact.event) in kinds
            and self.outcome(fact.event.from_account_id, fact.event.transaction_id) is None
        ]

    def _effects(self, fact: Fact) -> Iterator[tuple[str, int, int, str]]:
        """Return (account, change of posted, change of held, counterparty) for each branch."""
        event = fact.event
        match event:
            case TransferCompleted():
                yield event.from_account_id, -event.amount_minor, 0, event.to_account_id
                yield event.to_account_id, event.amount_minor, 0, event.from_account_id
            case TransferSent() | StepTaken(step=Step.DEBIT):
                yield event.from_account_id, -event.amount_minor, 0, event.to_account_id
            case TransferReturned():
                yield event.from_account_id, event.amount_minor, 0, event.to_account_id
            case StepTaken(step=Step.TRY_DEBIT):
                yield event.from_account_id, 0, event.amount_minor, event.to_account_id
            case StepTaken(step=Step.CONFIRM_DEBIT):
                amount = event.amount_minor
                yield event.from_account_id, -amount, -amount, event.to_account_id
            case (
                StepTaken(step=Step.CREDIT | Step.CONFIRM_CREDIT | Step.COMMIT_CREDIT)
                | CreditApplied()
            ):
                yield event.to_account_id, event.amount_minor, 0, event.from_account_id
            case TransferFinished():
                yield self._end(event)
            case _:
                pass

    def _memo(self, event: Event) -> str:
        if isinstance(event, TransferFinished):
            started = self.start(event.from_account_id, event.transaction_id)
            assert started is not None
            event = started[1]
        return event.memo or ""  # type: ignore[union-attr]  # all others have one

    def _end(self, event: TransferFinished) -> tuple[str, int, int, str]:
        started = self.start(event.from_account_id, event.transaction_id)
        assert started is not None
        amount, payee_id = started[1].amount_minor, started[1].to_account_id
        steps = self.debit_steps(event.from_account_id, event.transaction_id)
        taken = {fact.event.step for fact in steps if isinstance(fact.event, StepTaken)}
        is_held = Step.TRY_DEBIT in taken and Step.CONFIRM_DEBIT not in taken
        held = -amount if is_held else 0
        match event.step:
            case Step.REFUND:
                return event.from_account_id, amount, 0, payee_id
            case Step.COMMIT_DEBIT:
                return event.from_account_id, -amount, 0, payee_id
            case _:
                return event.from_account_id, 0, held, payee_id

    # --- results ---

    def result(self, number: int, sequence: int) -> Result:
        """Return the result that the event of a sequence has for its sender."""
        fact = self.facts[sequence - 1]
        event, at_ms = fact.event, fact.at_ms
        if isinstance(event, TransferDeduplicated):
            return duplicate_transfer(number, event.first_sequence)
        if isinstance(event, AccountOpenDeduplicated):
            first = self.result(number, event.first_sequence)
            return msgspec.structs.replace(first, duplicate=True)
        rejection, balance, coordination = None, 0, Coordination.NONE
        if isinstance(event, AccountOpenRejected | AccountChangeRejected):
            rejection = event.reason
        if isinstance(event, AccountOpenRejected | AccountChangeRejected | AccountChanged):
            balance = self.posted(event.account_id, sequence)
        if isinstance(event, TransferCompleted | TransferRejected | TransferFinished):
            balance = self.posted(event.from_account_id, sequence)
        if isinstance(event, TransferRejected | TransferFinished):
            rejection = event.reason
        if isinstance(event, TransferFinished):
            started = self.start(event.from_account_id, event.transaction_id)
            assert started is not None
            coordination = started[1].coordination
        return Result(
            number,
            rejection,
            balance,
            sequence,
            at_ms,
            duplicate=False,
            coordination=coordination,
        )

    # --- query responses ---

    def account(self, account_id: str, sequence: int, *, tip: int) -> Response:
        """Return an account's state at a sequence, as a reader at `tip` must report it."""
        first = self.opening(account_id)
        if first is None or first.sequence > tip:
            return NotFound(self.partition, tip, Missing.ACCOUNT)
        if first.sequence > sequence:
            return NotFound(self.partition, sequence, Missing.TIMESTAMP)
        assert isinstance(first.event, AccountOpened)
        settings = self.settings(account_id, sequence)
        return AccountResponse(
            partition=self.partition,
            sequence=sequence,
            at_ms=self.facts[sequence - 1].at_ms,
            currency=first.event.currency,
            overdraft_limit_minor=settings.overdraft_limit_minor,
            posted_minor=self.posted(account_id, sequence),
            held_minor=self.held(account_id, sequence),
            owner=settings.owner,
            status=settings.status,
            settings_sequence=settings.sequence,
        )

    def sequence_at(self, at_ms: int) -> int:
        return sum(fact.at_ms <= at_ms for fact in self.facts)

    def entries(
        self,
        account_id: str,
        limit: int,
        before_sequence: int | None,
        *,
        tip: int,
        from_ms: int | None = None,
        remaining: int = 0,
    ) -> EntriesResponse:
        """Return a page of the statement at a sequence."""
        entries: list[Entry] = []
        balance = 0
        for change in self.changes_of(account_id, tip):
            if change.posted:
                balance += change.posted
                entries.append(
                    Entry(
                        sequence=change.fact.sequence,
                        at_ms=change.fact.at_ms,
                        transaction_id=change.transaction_id,
                        counterparty_id=change.counterparty_id,
                        amount_minor=change.posted,
                        balance_minor=balance,
                        memo=change.memo,
                        kind=change.kind,
                    )
                )
        before = tip + 1 if before_sequence is None else before_sequence
        older = [entry for entry in entries if entry.sequence < before]
        older += [entry for entry in entries if entry.sequence == before][:remaining]
        wanted = [entry for entry in reversed(older) if from_ms is None or entry.at_ms >= from_ms]
        rest = wanted[limit:]
        last = wanted[limit - 1] if rest else None
        split = [entry for entry in rest if last and entry.sequence == last.sequence]
        opening = self.opening(account_id)
        assert opening is not None
        assert isinstance(opening.event, AccountOpened)
        return EntriesResponse(
            partition=self.partition,
            sequence=tip,
            currency=opening.event.currency,
            entries=wanted[:limit],
            next_cursor=EventCursor(last.sequence, last.at_ms, len(split)) if last else None,
        )

    def statement(self, query: StatementQuery, *, tip: int) -> Response:
        """Return the entries in a range, oldest first, assuming that they fit in one page."""
        if not self.shows(query.account_id, query.owner, tip):
            return NotFound(self.partition, tip, Missing.ACCOUNT)
        page = self.entries(query.account_id, 999, None, tip=query.min_sequence)
        wanted = [each for each in page.entries[::-1] if each.sequence > query.after_sequence]
        return msgspec.structs.replace(page, entries=wanted)

    def transfer(self, payer_id: str, transaction_id: str, *, tip: int) -> Response:
        if sent := self.sent(payer_id, transaction_id):
            return self._sent_transfer(*sent)
        outcome, started = self.outcome(payer_id, transaction_id), None
        if outcome is None or isinstance(outcome.event, TransferFinished):
            started = self.start(payer_id, transaction_id)
        fact = outcome or (started[0] if started else None)
        if fact is None:
            return NotFound(self.partition, tip, Missing.TRANSFER)
        content = started[1] if started else fact.event
        assert isinstance(content, TransferStarted | TransferCompleted | TransferRejected)
        steps = self.debit_steps(payer_id, transaction_id) if started else []
        return TransferResponse(
            partition=self.partition,
            sequence=fact.sequence,
            at_ms=fact.at_ms,
            to_account_id=content.to_account_id,
            amount_minor=content.amount_minor,
            currency=content.currency,
            rejection=self.result(0, fact.sequence).rejection,
            balance_minor=self.posted(payer_id, fact.sequence),
            coordination=started[1].coordination if started else Coordination.NONE,
            is_finished=outcome is not None,
            steps=[self._step_record(step) for step in steps],
            memo=content.memo,
            from_account_id=payer_id,
            transaction_id=transaction_id,
        )

    def _sent_transfer(self, debit: Fact, sent: TransferSent) -> TransferResponse:
        """Return the record of a transfer that went into an outbox."""
        outcome = self.outcome(sent.from_account_id, sent.transaction_id)
        reason = getattr(outcome.event, "reason", None) if outcome else None
        deciding = outcome if outcome and reason else debit
        steps, to_sequence = [self._step_record(debit)], 0
        if outcome and (settlement := self.settlement(sent)):
            assert isinstance(settlement.event, OutboxSettled)
            to_sequence = settlement.event.receiver_sequence
            last = Step.REFUND if reason else Step.COMPLETE
            steps += [
                StepRecord(Step.CREDIT, sent.receiver, to_sequence, outcome.at_ms, reason),
                StepRecord(last, self.partition, outcome.sequence, outcome.at_ms, reason),
            ]
        return TransferResponse(
            partition=self.partition,
            sequence=deciding.sequence,
            at_ms=(outcome or debit).at_ms,
            to_account_id=sent.to_account_id,
            amount_minor=sent.amount_minor,
            currency=sent.currency,
            rejection=reason,
            balance_minor=self.posted(sent.from_account_id, deciding.sequence),
            coordination=Coordination.CHOREOGRAPHY,
            is_finished=outcome is not None,
            steps=steps,
            memo=sent.memo,
            from_account_id=sent.from_account_id,
            transaction_id=sent.transaction_id,
            debit=Rank(debit.at_ms, self.partition, debit.sequence),
            to_sequence=0 if reason else to_sequence,
        )

    def accounts(self, query: AccountsQuery, *, tip: int) -> AccountsResponse:
        """Return the accounts after an id in the order of their ids."""
        self._read_on()
        listed = [
            account_id
            for account_id in sorted(self._openings)
            if account_id > query.after_account_id and self.shows(account_id, query.owner, tip)
        ]
        sequence = tip if query.at_ms is None else self.sequence_at(query.at_ms)
        accounts = ((each, self.account(each, sequence, tip=tip)) for each in listed)
        opened = [(each, then) for each, then in accounts if isinstance(then, AccountResponse)]
        return AccountsResponse(dict(opened[: query.limit]))

    def totals(self, at_ms: int, *, tip: int) -> TotalsResponse:
        """Return the totals by scanning all accounts. What they lack is in transit."""
        balances: dict[str, list[int]] = {}
        for account in self.accounts(AccountsQuery(999, at_ms=at_ms), tip=tip).accounts.values():
            balances.setdefault(account.currency, []).append(account.posted_minor)
        return TotalsResponse(
            {
                currency: f"{sum(max(each, 0) for each in posted)}"
                f" {sum(min(each, 0) for each in posted)} {-sum(posted)}"
                for currency, posted in balances.items()
            }
        )

    def transfers(self, query: TransfersQuery) -> TransfersResponse:
        """Return the newest transfers that have an outcome."""
        self._read_on()
        found = [(name, self.outcome(*name)) for name in self._named]
        listed = [self._listed(*name, fact) for name, fact in found if fact is not None]
        if query.before is not None:
            listed = [each for each in listed if each.rank < query.before]
        listed = [each for each in listed if is_selected(each, query)]
        listed.sort(key=lambda transfer: transfer.rank, reverse=True)
        return TransfersResponse(listed[: query.limit])

    def outcomes(self, query: OutcomesQuery) -> TransfersResponse:
        """Return the transfers with these idempotency keys that have an outcome."""
        found = [(name, self.outcome(*name)) for name in query.keys]
        outcomes = [self._listed(*name, fact) for name, fact in found if fact]
        for index, outcome in enumerate(outcomes):
            if record := outcome.transaction:
                abridged = msgspec.structs.replace(record, transfers=record.transfers[:1])
                outcomes[index] = msgspec.structs.replace(outcome, transaction=abridged)
        return TransfersResponse(outcomes)

    def _listed(self, payer_id: str, transaction_id: str, outcome: Fact) -> TransferResponse:
        response = self.transfer(payer_id, transaction_id, tip=outcome.sequence)
        assert isinstance(response, TransferResponse)
        return msgspec.structs.replace(response, steps=[])

    def credit_steps(
        self, payee_id: str, payer_id: str, transaction_id: str, *, tip: int
    ) -> CreditStepsResponse:
        steps = [
            fact
            for fact in self.named(payer_id, transaction_id)
            if isinstance(fact.event, StepTaken | StepRejected)
            and fact.event.step in CREDIT_STEPS
            and fact.event.to_account_id == payee_id
        ]
        return CreditStepsResponse(self.partition, tip, [self._step_record(step) for step in steps])

    def unfinished_response(self, limit: int, *, tip: int, at_ms: int) -> UnfinishedResponse:
        unfinished = self.unfinished((TransferStarted, TransferSent))
        return UnfinishedResponse(
            partition=self.partition,
            sequence=tip,
            at_ms=at_ms,
            count=len(unfinished),
            transfers=[self._unfinished_transfer(fact) for fact in unfinished[:limit]],
        )

    def _unfinished_transfer(self, start: Fact) -> UnfinishedTransfer:
        event = start.event
        assert isinstance(event, TransferStarted | TransferSent)
        newest = [start, *self.debit_steps(event.from_account_id, event.transaction_id)][-1]
        return UnfinishedTransfer(
            event.from_account_id,
            event.to_account_id,
            event.amount_minor,
            event.currency,
            event.transaction_id,
            getattr(event, "coordination", Coordination.CHOREOGRAPHY),
            start.sequence,
            start.at_ms,
            self._step_record(newest).step,
            event.memo,
        )

    def _step_record(self, fact: Fact) -> StepRecord:
        event = fact.event
        return StepRecord(
            step=getattr(event, "step", None),
            partition=self.partition,
            sequence=fact.sequence,
            at_ms=fact.at_ms,
            reason=getattr(event, "reason", None),
        )


def is_selected(transfer: TransferResponse, query: TransfersQuery) -> bool:
    """Return whether a transfer passes the filters of a listing."""
    legs = transfer.transaction.transfers if transfer.transaction else [transfer]
    references = {reference_of(each.memo) for each in legs}
    metadata = metadata_of(transfer.memo)
    return (
        query.transaction_id in {"", transfer.transaction_id}
        and reference_of(query.memo) in {"", *references}
        and all(metadata.get(key) == value for key, value in metadata_of(query.memo).items())
        and query.is_rejected in {None, transfer.rejection is not None}
        and (query.from_ms is None or query.from_ms <= transfer.rank.at_ms)
        and (query.until_ms is None or transfer.rank.at_ms <= query.until_ms)
    )
