"""Starts an audit at a base: the writers' snapshots stand in for the events that are lost.

    writers' snapshots ─┬─▶ books, holds, limits and payments in flight ─▶ the usual rules
                        └─▶ idempotency records ─▶ keys and refunded totals from before the base

The snapshots were built by the live wallet, and are taken on trust. This module only translates
them into the state that the rules would have had, so the rules need to know nothing of a base. It
is the one module that fills in their private state. What happened before the base counts as having
happened at time 0, so no event is dated before such a cause.
"""

# ruff: noqa: SLF001

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import numpy as np
from msgspec import DecodeError

from contracts.chain import Tip
from contracts.coordination import Coordination, Sides, Step
from contracts.identifiers import IdempotencyKey
from contracts.messages.batches import Texts
from contracts.messages.commands import Refund
from contracts.messages.events import (
    AccountOpened,
    SharePosted,
    ShareReleased,
    TransactionBegun,
)
from contracts.money import asset_currency, currency_code
from contracts.partitions import COORDINATOR, partition_title
from contracts.postings import OpenBranch
from contracts.protocols import ABORTING_STEPS
from contracts.protocols.lifecycle import BranchState, Phase
from contracts.rejections import Rejection
from contracts.slot_map import SlotMap
from contracts.spending import Spending
from ewallet.audit.books import Books
from ewallet.audit.findings import Finding
from ewallet.audit.keys import HOLD_SUFFIX, ConsumedKeys
from ewallet.audit.payments import branches, limits, shares
from ewallet.audit.payments.content import content_of
from ewallet.audit.payments.outboxes import Debit
from ewallet.audit.payments.refunds import Pair, legs_of
from ewallet.audit.rules import Rules
from ewallet.backup.history import DamagedHistoryError, History
from infra.runtime.process import FatalError
from infra.storage import sorted_runs
from infra.storage.partition_store import read_snapshot
from infra.storage.sorted_runs import Run
from writer.core.accounts.idempotency import IdempotencyStore
from writer.core.coordination.branches import PayerBranch
from writer.core.coordination.coordinator import CoordinatedTransfer, Coordinator
from writer.core.machine import Machine
from writer.core.partition import Partition
from writer.core.snapshot import load_state
from writer.core.transactions.driver import Driven

JOURNAL_FORMAT_AT_BASE: Final = 11
"""Snapshots don't record the format of their epoch. No release that makes a base writes less."""

_PAYER_STEPS: Final = {
    BranchState.STARTED: (),
    BranchState.DEBITED: (Step.DEBIT,),
    BranchState.HELD: (Step.TRY_DEBIT,),
    BranchState.CAPTURED: (Step.TRY_DEBIT, Step.CONFIRM_DEBIT),
    BranchState.LOCKED: (Step.PREPARE_DEBIT,),
}
"""The steps that lead to each state of an unfinished payer's branch."""
_COMPLETING_STEPS: Final = {
    Coordination.ORCHESTRATION: ((Step.DEBIT, Step.COMPLETE), (Step.CREDIT,)),
    Coordination.TCC: (
        (Step.TRY_DEBIT, Step.CONFIRM_DEBIT, Step.COMPLETE),
        (Step.TRY_CREDIT, Step.CONFIRM_CREDIT),
    ),
    Coordination.TWO_PHASE_COMMIT: (
        (Step.PREPARE_DEBIT, Step.COMMIT_DEBIT),
        (Step.PREPARE_CREDIT, Step.COMMIT_CREDIT),
    ),
}
"""The steps of the payer's branch and of the payee's, in a transfer that completes."""


class Snapshot:
    """A writer's snapshot of one journal at the base."""

    def __init__(self, machine: Machine, runs: Sequence[Run] = ()) -> None:
        self.machine = machine
        """The rules start from this state. `ewallet.audit.snapshots` then replays it further."""
        self.runs = runs
        self.outcomes = IdempotencyStore()
        """Has only the records that `fetch` has read last."""
        self.outcomes.load_state(machine.rules.outcomes.dump_state())
        self.in_flight: set[bytes] = set()
        """The fingerprints of the keys of unfinished payments and open holds."""
        if isinstance(machine.rules, Partition):
            layer = machine.rules.layer
            self.in_flight.update(layer.keys.claims)
            self.in_flight.update(self.outcomes.hold_fingerprint(*key) for key in layer.holds.open)

    def fetch(self, fingerprint: bytes) -> IdempotencyStore:
        """Return a store in which one fingerprint can be looked up."""
        stored = {fingerprint: b""} | sorted_runs.find(self.runs, [fingerprint])
        self.outcomes.prefetch([fingerprint], stored)
        return self.outcomes


class BaseState:
    """The state in which a history begins. It is empty if the history is whole."""

    def __init__(self, slots: SlotMap, snapshots: dict[int, Snapshot]) -> None:
        """`snapshots` omits the journals that are empty at the base."""
        self.slots = slots
        self.snapshots = snapshots
        self.tips = {partition: each.machine.tip for partition, each in snapshots.items()}
        self._partitions = {
            partition: each.machine.partition
            for partition, each in snapshots.items()
            if partition != COORDINATOR
        }
        self._refunding_minor = Counter[Pair]()
        """The refunds whose debits are reserved."""

    def books(self) -> dict[int, Books]:
        """Return the books of the partitions that have a snapshot."""
        return {number: _books_of(partition) for number, partition in self._partitions.items()}

    def start(self, rules: Rules, all_books: dict[int, Books]) -> None:
        """Put new rules into the state that they would have at the base, given its `books`."""
        for number, partition in self._partitions.items():
            _start_currencies(rules, partition)
            for hold in partition.layer.holds.open.values():
                rules._holds.add(hold.placed)
            self._start_outboxes(rules, partition)
            for driven in partition.transactions.driven.values():
                self._start_transaction(rules, number, driven)
        for transfer in self._coordinated_transfers():
            key = transfer.content.from_account_id, transfer.content.transaction_id
            rules._branches._transfers[key] = transfer
        for number, partition in self._partitions.items():
            if partition.accounts.current_limits:
                rules._limits[number] = _limits_of(rules, all_books[number], partition)

    # --- idempotency records ---

    def reused(self, keys: ConsumedKeys) -> Finding | None:
        """Return a use of a key that was consumed before the base, if there is one."""
        if not self._partitions:
            return None
        for chunk in keys.chunks():
            partition = chunk.partition.item()
            snapshot = self.snapshots.get(partition % self.slots.partition_count)
            if snapshot is None or not len(chunk.names):  # a batch may have only duplicates
                continue
            fingerprints = _fingerprints_of(snapshot.outcomes, chunk.account_ids, chunk.names)
            used = snapshot.in_flight.intersection(fingerprints)
            used.update(sorted_runs.find(snapshot.runs, fingerprints))
            if used:
                row = next(row for row, each in enumerate(fingerprints) if each in used)
                account_id = chunk.account_ids[row].decode()
                name = chunk.names[row].decode()
                detail = f"{account_id} already used the id {name} before the base"
                return Finding(partition, int(chunk.sequences[row]), "idempotency", detail)
        return None

    def refund_totals(self, pair: Pair) -> tuple[int, int]:
        """See `LostPayments`."""
        snapshot = self.snapshots.get(self.slots.partition_of(pair[2]))
        if snapshot is None:
            return 0, 0
        fingerprint = snapshot.outcomes.refund_fingerprint(pair[:2], pair[2:])
        return snapshot.fetch(fingerprint).total(fingerprint), self._refunding_minor[pair]

    def may_have_paid(self, key: IdempotencyKey) -> bool:
        """See `LostPayments`. A record has only a fingerprint of the accounts and amounts."""
        snapshot = self.snapshots.get(self.slots.partition_of(key[0]))
        if snapshot is None:
            return False
        fingerprint = snapshot.outcomes.fingerprint(*key)
        if fingerprint in snapshot.in_flight:
            return True
        record = snapshot.fetch(fingerprint).get(fingerprint)
        return record is not None and record.reason is None

    def _outcomes_for(self, partition: int, key: IdempotencyKey) -> IdempotencyStore | None:
        """Return a store in which a key can be looked up, or None if the journal is empty."""
        snapshot = self.snapshots.get(partition)
        return None if snapshot is None else snapshot.fetch(snapshot.outcomes.fingerprint(*key))

    # --- outboxes ---

    def _start_outboxes(self, rules: Rules, sender: Partition) -> None:
        for receiver in range(self.slots.partition_count):
            outbox = rules._outboxes._outboxes[sender.number, receiver]
            reasons: dict[int, Rejection] = {}
            if receiver in self._partitions:
                inboxes = self._partitions[receiver].inboxes
                outbox.received = inboxes.next_offset(sender.number)
                reasons = inboxes.rejections(sender.number)
            outbox.sent = sender.outboxes.next_offset(receiver)
            outbox.settled = outbox.sent
            for offset, sequence, sent in sender.outboxes.unsettled(receiver):
                outbox.settled = min(outbox.settled, offset)
                debit = Debit(content_of(sent), sequence)
                if offset >= outbox.received:
                    outbox.uncredited.append(debit)
                elif offset in reasons:
                    outbox.rejected[offset] = debit, reasons[offset]
            outbox.debit_times.extend(outbox.sent, 0)
            outbox.credit_times.extend(outbox.received, 0)

    # --- transactions ---

    def _start_transaction(self, rules: Rules, driver: int, driven: Driven) -> None:
        begun = driven.begun
        key = begun.from_account_id, begun.transaction_id
        by_partition = rules._transactions._shares_of(begun)
        for number, share in by_partition.items():
            partition = self._partitions.get(number)
            if partition and (reserved := partition.transactions.shares.reserved.get(key)):
                share.unreserved_sides &= ~reserved.sides
                share.held_minor = shares.held_by_account(reserved.reservations)
                if isinstance(begun.terms, Refund) and reserved.sides & Sides.DEBITS:
                    for _, pair, amount_minor in legs_of(begun, begun.terms, share.payers):
                        self._refunding_minor[pair] += amount_minor
            elif number == driver:
                if driven.is_decided:
                    _end_share(share, begun, driven.failure.reason if driven.failure else None)
            elif outcomes := self._outcomes_for(number, key):
                tombstone = outcomes.find_tombstone(key)
                if tombstone:
                    _end_share(share, begun, tombstone.reason)
        rules._transactions._transactions[key] = shares.Transaction(begun, 0, driver, by_partition)

    # --- orchestration, TCC and 2PC ---

    def _coordinated_transfers(self) -> Iterator[branches.Transfer]:
        """Yield the coordinated transfers in flight.

        Payees' branches need no search: while one is open, the coordinator has its transfer.
        """
        running: dict[IdempotencyKey, CoordinatedTransfer] = {}
        if snapshot := self.snapshots.get(COORDINATOR):
            assert isinstance(snapshot.machine.rules, Coordinator)  # noqa: S101 - by its number
            running = snapshot.machine.rules.running
        unfinished: dict[IdempotencyKey, PayerBranch | CoordinatedTransfer] = {**running}
        for partition in self._partitions.values():
            unfinished |= partition.branches.payers
        for key, each in unfinished.items():
            transfer = branches.Transfer(content_of(each), each.coordination, started_ms=0)
            self._start_payee(transfer, key)
            self._start_payer(transfer, key)
            transfer.steps_ms = dict.fromkeys((*transfer.payer_steps, *transfer.payee_steps), 0)
            if key in running:
                transfer.phase = running[key].phase
                requested = _requested_steps(each.coordination, running[key].phase)
                transfer.requested_ms = dict.fromkeys(requested, 0)
            yield transfer

    def _start_payee(self, transfer: branches.Transfer, key: IdempotencyKey) -> None:
        number = self.slots.partition_of(transfer.content.to_account_id)
        outcomes = self._outcomes_for(number, key)
        if outcomes is None:
            return
        _, steps = _COMPLETING_STEPS[transfer.coordination]
        if key in self._partitions[number].branches.payees:
            transfer.payee_steps = steps[:1]
        elif record := outcomes.find(*key):
            transfer.is_payee_done = True
            transfer.is_paid = record.reason is None
            transfer.payee_steps = steps if transfer.is_paid else steps[:1]

    def _start_payer(self, transfer: branches.Transfer, key: IdempotencyKey) -> None:
        number = self.slots.partition_of(key[0])
        if branch := self._partitions[number].branches.payers.get(key):
            transfer.payer_steps = _PAYER_STEPS[branch.state]
            return
        outcomes = self._outcomes_for(number, key)
        record = outcomes.find(*key) if outcomes else None
        if record is None:
            raise _damaged(number, f"the base lacks the payer's branch of {key[1]} from {key[0]}")
        steps, _ = _COMPLETING_STEPS[transfer.coordination]
        transfer.is_payer_done = True
        if record.reason is None:
            transfer.payer_steps = steps
        elif record.reason is Rejection.HOLD_EXPIRED:
            transfer.payer_steps = Step.TRY_DEBIT, Step.EXPIRE_DEBIT
        else:  # whether it took its first step before it failed no longer matters
            transfer.payer_steps = steps[:1]
        if transfer.coordination is Coordination.ORCHESTRATION:
            transfer.is_payee_done = True  # a rejected debit never reaches the payee


async def load_base(history: History) -> BaseState:
    """Return the state in which a history begins.

    Raise DamagedHistoryError, FatalError, CorruptFileError or OSError.
    """
    slots = await history.first_slots()
    snapshots = {}
    for partition, tip in history.first_tips.items():
        with TemporaryDirectory() as root:  # open files outlive it
            folder = Path(root) / "writer"
            await history.fetch_base(partition, "writer", folder)
            snapshots[partition] = _loaded(folder, partition, slots, tip)
    return BaseState(slots, snapshots)


def _loaded(folder: Path, partition: int, slots: SlotMap, tip: Tip) -> Snapshot:
    files, chunks = read_snapshot(folder)
    machine = Machine(partition, slots)
    try:
        load_state(machine, chunks)
    except DecodeError as error:
        raise FatalError(
            f"{partition_title(partition)}: this release can't read the snapshot of the base"
            f" ({error}). Use the release that the wallet runs."
        ) from error
    if machine.tip != tip or not machine.has_all_splits:
        raise _damaged(partition, "the snapshot of the base is not where its record says")
    return Snapshot(machine, files.runs)


def _damaged(partition: int, evidence: str) -> DamagedHistoryError:
    evidence = f"{partition_title(partition)}: {evidence}"
    return DamagedHistoryError(None, None, evidence, f"{evidence}. Use another backup.")


def _books_of(partition: Partition) -> Books:
    books = Books(partition.number)
    accounts = partition.accounts
    books.currencies = {currency: number for number, currency in enumerate(accounts.currencies)}
    books.in_transit_minor.update(accounts.in_transit_minor)
    for account_id, journal_number in accounts.numbers.items():
        settings = accounts.settings(journal_number)
        currency = accounts.currency(journal_number)
        limit_minor = settings.overdraft_limit_minor
        books._opened_count = journal_number  # accounts that left in a split leave gaps
        books.apply(
            AccountOpened(account_id, currency, limit_minor, settings.owner, settings.limits)
        )
        books.posted_minor[-1] = accounts.posted_minor[journal_number]
        books.held_minor[-1] = accounts.held_minor[journal_number]
        books.statuses[-1] = settings.status
    books._opened_count = len(accounts)
    for key, branch in (partition.branches.payers | partition.branches.payees).items():
        books._branches[key] = OpenBranch(branch.amount_minor, branch.currency, branch.state)
    for payer in partition.branches.payers.values():
        if payer.state is BranchState.LOCKED:
            books.prepared_minor[books.numbers[payer.from_account_id]] = payer.amount_minor
    return books


def _start_currencies(rules: Rules, partition: Partition) -> None:
    rules._assets.update(partition.assets)
    defined = (asset_currency(code, asset.decimals) for code, asset in partition.assets.items())
    for currency in (*defined, *partition.accounts.currencies):
        rules._currencies.setdefault(currency_code(currency), currency)


def _fingerprints_of(outcomes: IdempotencyStore, account_ids: Texts, names: Texts) -> list[bytes]:
    """Return the fingerprints that a writer gives to the keys of a chunk of `ConsumedKeys`."""
    assert outcomes.fingerprints is not None  # noqa: S101 - a journal begins with an epoch
    fingerprints: list[bytes] = outcomes.fingerprints.of_keys(account_ids, names).tolist()
    for row in np.flatnonzero(np.char.endswith(names, HOLD_SUFFIX.encode())).tolist():
        hold_id = names[row].decode().removesuffix(HOLD_SUFFIX)
        fingerprints[row] = outcomes.hold_fingerprint(account_ids[row].decode(), hold_id)
    return fingerprints


def _end_share(share: shares.Share, begun: TransactionBegun, reason: Rejection | None) -> None:
    """Note that a share was posted, or was released for a reason. Nothing else of it is needed."""
    head = begun.transaction_id, begun.transfers
    if reason is None:
        share.unreserved_sides = Sides.NONE
        share.end = SharePosted(*head, reservations=())
    else:
        share.end = ShareReleased(*head, reason, transfer_index=0, payer_ids=(), reservations=())


def _requested_steps(coordination: Coordination, phase: Phase) -> set[Step]:
    """Return the steps that a branch may still take. A first step may arrive after a timeout."""
    steps = set(phase.awaited)
    if steps <= ABORTING_STEPS:
        steps.update(each[0] for each in _COMPLETING_STEPS[coordination])
    return steps


# --- maximum balances and spending limits ---


def _limits_of(rules: Rules, books: Books, partition: Partition) -> limits.AccountLimits:
    """Return a partition's limits, with what its holds and its payments in flight have counted."""
    found = limits.AccountLimits(books, rules._transactions)
    accounts = partition.accounts
    spending = accounts.spending
    for number, each in accounts.current_limits.items():
        found.change(accounts.account_ids[number], each)
    for limited in found._accounts.values():
        limited.window = _window_of(spending, limited.account_id)
    for account_id, hold_id in partition.layer.holds.open:
        if (account := found._find(account_id)) and account.window:
            last_ms = spending.windows[account_id].ends_ms - 1
            counted_minor = spending.counted_minor(account_id, hold_id, last_ms)
            found._holds[account_id, hold_id] = [(account.window, counted_minor)]
    for receiver in range(partition.slots.partition_count):
        for offset, _, sent in partition.outboxes.unsettled(receiver):
            if account := found._find(sent.from_account_id):
                found._send(account, receiver, offset, sent.amount_minor)
    _count_branches(found, partition)
    _count_shares(found, partition)
    return found


def _window_of(spending: Spending, account_id: str) -> limits._Window | None:
    window = spending.windows.get(account_id)
    if window is None or not window.ends_ms:
        return None
    number = limits.window_number(window.limit.per, window.ends_ms - 1)
    return limits._Window(number, window.first_sequence, window.spent_minor)


def _count_branches(found: limits.AccountLimits, partition: Partition) -> None:
    for key, payee in partition.branches.payees.items():
        found._reserve(payee.to_account_id, payee.amount_minor, key)
    for key, payer in partition.branches.payers.items():
        _count_debit(found, partition.accounts.spending, key, payer.from_account_id)
        if payer.state is BranchState.DEBITED:
            found._keep_room(payer.from_account_id, payer.amount_minor, key)


def _count_shares(found: limits.AccountLimits, partition: Partition) -> None:
    for key, share in partition.transactions.shares.reserved.items():
        for each in share.reservations:
            found._reserve(each.account_id, each.incoming_minor - each.passing_minor, key)
            if each.held_minor:  # a payee may use the same id for a payment of its own
                _count_debit(found, partition.accounts.spending, key, each.account_id)


def _count_debit(
    found: limits.AccountLimits, spending: Spending, key: IdempotencyKey, payer_id: str
) -> None:
    """Note what a payer's window gets back if a payment fails."""
    if (account := found._find(payer_id)) and account.window:
        counted = account.window, spending.returnable_minor(payer_id, key[1])
        found._payments.setdefault(key, limits._Pending()).debits.append(counted)
