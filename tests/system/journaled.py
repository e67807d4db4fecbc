"""Compares a stopped wallet's journals with what clients and watchers received.

This module interprets the events independently of the writer and the reader.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from contracts.coordination import Step
from contracts.messages.changes import Change, Direction
from contracts.messages.events import (
    CreditApplied,
    EpochOpened,
    Event,
    OutboxSettled,
    StepTaken,
    TransferCompleted,
    TransferFinished,
    TransferRejected,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.money import format_amount
from contracts.slot_map import SlotMap
from tests.system.bank import ACCOUNTS, Bank, minor
from tests.system.watcher import Watcher

IdempotencyKey = tuple[str, str]
"""(payer's account id, transaction id)"""

DEBIT, CREDIT, HOLD, RELEASE, _ = Direction

_Posted = (
    TransferCompleted
    | TransferSent
    | CreditApplied
    | TransferStarted
    | TransferFinished
    | StepTaken
)


class Outcome(NamedTuple):
    """The outcome of a transfer in its payer's journal."""

    is_completed: bool
    sequence: int
    balance_minor: int
    """The payer's posted balance just after that sequence."""


class Journaled:
    """The journals of all partitions, added up."""

    def __init__(self, journals: Sequence[Sequence[Event]]) -> None:
        self.outcomes: dict[IdempotencyKey, Outcome] = {}
        self.received = Counter[IdempotencyKey]()
        """How often each transfer's payee got the money."""
        self.posted, self.held = Counter[str](), Counter[str]()
        self.changes: list[Change] = []
        """Return the changes of each account, in order and without their times."""
        self.survivors = 0
        """Transfers that were started in one epoch and finished in a later one."""
        self._started: dict[IdempotencyKey, tuple[TransferStarted, int]] = {}
        self._holds: dict[IdempotencyKey, int] = {}
        self._outboxes = defaultdict[int, deque[tuple[TransferSent, Outcome, int]]](deque)
        """By receiver, the current journal's unsettled transfers and their epochs."""
        for journal in journals:
            epoch = 0
            self._outboxes.clear()
            for sequence, event in enumerate(journal, 1):
                epoch += isinstance(event, EpochOpened)
                self._take(sequence, event, epoch)

    def _take(self, sequence: int, event: Event, epoch: int) -> None:
        assert not isinstance(event, TransferReturned), "every payee accepts its credits"
        match event:
            case TransferCompleted():
                self._post(sequence, event, event.from_account_id, DEBIT, event.amount_minor)
                self._receive(sequence, event)
                self._end(sequence, event, is_completed=True)
            case TransferRejected():
                self._end(sequence, event, is_completed=False)
            case TransferSent():
                self._post(sequence, event, event.from_account_id, DEBIT, event.amount_minor)
                balance = self.posted[event.from_account_id]
                outcome = Outcome(is_completed=True, sequence=sequence, balance_minor=balance)
                self._outboxes[event.receiver].append((event, outcome, epoch))
            case CreditApplied():
                self._receive(sequence, event)
            case OutboxSettled():
                self._settle(event, epoch)
            case TransferStarted():
                self._started[event.from_account_id, event.transaction_id] = event, epoch
            case StepTaken():
                self._take_step(sequence, event)
            case TransferFinished():
                self._finish(sequence, event, epoch)
            case _:
                pass

    def _settle(self, event: OutboxSettled, epoch: int) -> None:
        """Complete a range of transfers. Each keeps the sequence and balance of its debit."""
        outbox = self._outboxes[event.receiver]
        while outbox and outbox[0][0].offset < event.end_offset:
            sent, outcome, sent_in = outbox.popleft()
            name = sent.from_account_id, sent.transaction_id
            assert name not in self.outcomes, "a transfer ends once"
            self.outcomes[name] = outcome
            self.survivors += sent_in < epoch

    def _take_step(self, sequence: int, event: StepTaken) -> None:
        payer, amount = event.from_account_id, event.amount_minor
        match event.step:
            case Step.DEBIT:
                self._post(sequence, event, payer, DEBIT, amount)
            case Step.TRY_DEBIT:
                self._holds[payer, event.transaction_id] = amount
                self.held[payer] += amount
                self._add(sequence, event, payer, HOLD, amount)
            case Step.CONFIRM_DEBIT:
                self.held[payer] -= self._holds.pop((payer, event.transaction_id))
                self._post(sequence, event, payer, DEBIT, amount)
            case Step.CREDIT | Step.CONFIRM_CREDIT | Step.COMMIT_CREDIT:
                self._receive(sequence, event)
            case _:
                pass

    def _finish(self, sequence: int, event: TransferFinished, epoch: int) -> None:
        assert event.step is not Step.REFUND, "all accounts are there, so nothing is refunded"
        name = event.from_account_id, event.transaction_id
        started, started_in = self._started.pop(name)
        self.survivors += started_in < epoch
        if event.step is Step.COMMIT_DEBIT:
            self._post(sequence, event, event.from_account_id, DEBIT, started.amount_minor)
        released = self._holds.pop(name, 0)
        if released:
            self.held[event.from_account_id] -= released
            self._add(sequence, event, event.from_account_id, RELEASE, released)
        self._end(sequence, event, is_completed=event.reason is None)

    def _end(
        self,
        sequence: int,
        event: TransferCompleted | TransferRejected | TransferFinished,
        *,
        is_completed: bool,
    ) -> None:
        name = event.from_account_id, event.transaction_id
        assert name not in self.outcomes, "a transfer ends once"
        balance = self.posted[event.from_account_id]
        self.outcomes[name] = Outcome(is_completed, sequence, balance)

    def _receive(self, sequence: int, event: TransferCompleted | CreditApplied | StepTaken) -> None:
        self.received[event.from_account_id, event.transaction_id] += 1
        self._post(sequence, event, event.to_account_id, CREDIT, event.amount_minor)

    def _post(
        self,
        sequence: int,
        event: _Posted,
        account_id: str,
        direction: Direction,
        amount: int,
    ) -> None:
        self.posted[account_id] += amount if direction is CREDIT else -amount
        self._add(sequence, event, account_id, direction, amount)

    def _add(
        self,
        sequence: int,
        event: _Posted,
        account_id: str,
        direction: Direction,
        amount: int,
    ) -> None:
        posted, held = self.posted[account_id], self.held[account_id]
        transaction_id = event.transaction_id
        self.changes.append(
            Change(account_id, sequence, 0, posted, held, transaction_id, amount, direction)
        )


def check_branches(journaled: Journaled) -> None:
    """Check that only completed transfers reached their payees, each once."""
    completed = {name for name, outcome in journaled.outcomes.items() if outcome.is_completed}
    assert journaled.received == Counter(completed)
    assert sum(journaled.posted.values()) == 0
    assert not any(journaled.held.values())


def check_reported(journaled: Journaled, bank: Bank, shown: dict[str, dict[str, Any]]) -> None:
    """Check that clients and the read model have exactly the outcomes in the journals."""
    assert set(journaled.outcomes) == set(bank.reported)
    for name, outcome in journaled.outcomes.items():
        reported, recorded = bank.reported[name], shown[" ".join(name)]
        assert (
            outcome.is_completed == (reported["http"] == 201) == (recorded["status"] == "completed")
        )
        if not outcome.is_completed:
            assert reported["code"] == recorded["code"]
            continue
        for says in (reported, recorded):
            assert (says["sequence"], minor(says["balance"])) == outcome[1:]
        assert reported["coordination"] == recorded["coordination"]
    for account_id in ACCOUNTS:
        assert minor(shown[account_id]["balance"]) == journaled.posted[account_id]
        assert minor(shown[account_id]["held"]) == 0


def check_watched(journaled: Journaled, watcher: Watcher, slots: SlotMap) -> None:
    """Check that a watcher got every change of its accounts once and in order."""
    assert not +watcher.faults, watcher.faults
    for account_id in ACCOUNTS:
        begun, end = watcher.begun[account_id], watcher.sequences[account_id]
        expected = [
            _shown(change, slots)
            for change in journaled.changes
            if change.account_id == account_id and begun < change.sequence <= end
        ]
        reported = [
            {name: getattr(change, name) for name in expected[0]}
            for change in watcher.changes[account_id]
        ]
        assert reported == expected


def _shown(change: Change, slots: SlotMap) -> dict[str, Any]:
    """Return a change in the format that watchers receive."""
    return {
        "account_id": change.account_id,
        "partition": slots.partition_of(change.account_id),
        "sequence": change.sequence,
        "transaction_id": change.transaction_id,
        "direction": change.direction.name.lower(),
        "amount": format_amount(change.amount_minor, "USD"),
        "balance": format_amount(change.posted_minor, "USD"),
        "held": format_amount(change.held_minor, "USD"),
    }
