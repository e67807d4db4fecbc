"""Vectorised deciding and replaying of transfer batches.

Order matters only for accounts that could run out of funds or headroom, and for new idempotency
keys that occur twice in the batch. Most other transfers succeed in any order, so they are completed
together, and duplicates of earlier transfers are detected together. The partition's ordinary rules
decide the rest one by one. The outcomes are the same as if those rules had decided the whole batch.

Where those rules would make a transfer wait for a settlement, it is DEFERRED, and so is every later
transfer whose outcome may depend on it, and any that has the key of an unfinished transfer. The
proxy resends them, perhaps many times, so they are left out of the journal. Ranges of credits from
other partitions work the same way, but never wait.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from contracts.arrays import Mask, Numbers
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.batches import (
    COMPLETED,
    DEFERRED,
    DUPLICATE,
    SENT,
    Columns,
    Outcomes,
    ReceivedRange,
    Texts,
    TransferBatch,
    codes_of,
    columns_of,
    commands_of,
    numbers_of,
    sent_ranges,
    subset_of,
)
from contracts.messages.commands import Transfer
from contracts.messages.events import CreditApplied, TransferSent
from contracts.messages.frames import DecidedBatch, ReceivedBatch
from contracts.messages.steps import CreditRange
from contracts.postings import OUTBOX_MOVES, batch_postings, net_changes
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from writer.core.accounts.fingerprints import Words
from writer.core.accounts.idempotency import Records
from writer.core.accounts.reservations import ReservationKind
from writer.core.accounts.shortfalls import debit_of
from writer.core.outbox.outbox import Range
from writer.core.partition import Partition
from writer.core.rules import caller_name

Codes = NDArray[np.uint8]

_SEND: Final = OUTBOX_MOVES[TransferSent]
_RECEIVE: Final = OUTBOX_MOVES[CreditApplied]

_INDEXED_PER_BATCH: Final = 65_536
"""Accounts added to `account_table` per batch. After a restart, millions may be waiting."""

_HAS_RECORD: Final = ~np.isin(np.arange(256), [DUPLICATE, DEFERRED, SENT, *KEY_NOT_CONSUMED])
"""By outcome code, whether it is the final outcome of a new idempotency key."""


class Batch(NamedTuple):
    """A batch of transfers, with the position of its events in the journal."""

    transfers: TransferBatch
    columns: Columns
    numbers: Numbers
    """The number of each account, -1 for an unknown one and those of other partitions."""
    homes: Numbers
    """The partition of each account. Empty in a replay."""
    records: Records
    """One idempotency record per transfer, without its outcome yet."""
    first_sequence: int
    at_ms: int

    def select(self, chosen: Mask) -> Iterator[tuple[int, Transfer]]:
        """Yield (index, transfer) for the chosen transfers, in order."""
        indexes: list[int] = chosen.nonzero()[0].tolist()
        return zip(indexes, commands_of(self.transfers, self.columns, indexes), strict=True)

    def take(self, rows: Numbers) -> "Batch":
        """Return a batch of the transfers at these indexes, with only their accounts."""
        transfers = subset_of(self.transfers, self.columns, rows)
        accounts = np.union1d(self.columns.payers[rows], self.columns.payees[rows])
        return self._replace(
            transfers=replace(transfers, caller=self.transfers.caller),
            columns=columns_of(transfers),
            numbers=self.numbers[accounts],
            homes=self.homes[accounts],
            records=self.records.take(rows),
        )


def batch_of(
    partition: Partition,
    transfers: TransferBatch,
    columns: Columns,
    first_sequence: int,
    at_ms: int,
) -> Batch:
    """Prepare a batch for `decide`: fingerprint its transfers and resolve its accounts."""
    accounts, records = partition.outcomes.records(transfers, columns)
    numbers, homes = _resolve(partition, columns.account_ids, accounts)
    return Batch(transfers, columns, numbers, homes, records, first_sequence, at_ms)


def _resolve(
    partition: Partition, account_ids: Texts, account_fingerprints: Words
) -> tuple[Numbers, Numbers]:
    """Return the number of each account (-1 if it isn't open here), and its partition."""
    accounts, fingerprints = partition.accounts, partition.outcomes.fingerprints
    assert fingerprints is not None, "a journal begins with an epoch"
    known = len(partition.account_table)
    if new := accounts.account_ids[known : known + _INDEXED_PER_BATCH]:
        partition.account_table.add(fingerprints.accounts(new))
    numbers = partition.account_table.find(account_fingerprints)
    homes, unknown = np.full(len(numbers), partition.number), np.flatnonzero(numbers < 0)
    if len(unknown):
        homes[unknown] = partition.slots.partitions_of(account_ids[unknown])
        for index in unknown[homes[unknown] == partition.number].tolist():
            numbers[index] = accounts.numbers.get(account_ids[index].decode(), -1)
    return numbers, homes


def decide(
    partition: Partition, batch: Batch
) -> tuple[TransferBatch, Outcomes, list[Range]] | None:
    """Decide a batch and apply its events.

    Return the transfers to store, their outcomes, and what the batch put into outboxes.

    Return None without changing anything if the batch lists an account twice, has one that is
    locked, or has a payer in another partition. Likewise if its caller may not debit one of the
    payers: a decided batch has the content of its transfers, and forbidden ones must not be stored.
    """
    numbers, (_, payers, payees, _, _) = batch.numbers, batch.columns
    is_remote = batch.homes != partition.number
    locks = partition.layer.reservations.locks
    is_locked = bool(locks) and np.isin(numbers, [*locks]).any()
    if is_locked or _lists_twice(numbers) or is_remote[payers].any():
        return None
    if not _may_be_debited(partition, batch)[payers].all():
        return None
    is_decided, is_unfinished = partition.layer.keys.lookup_all(batch.records)
    is_used = is_decided | is_unfinished
    codes, first_sequences, first_codes = _find_duplicates(partition, batch, is_decided)
    codes[is_decided & (codes != DUPLICATE)] = Rejection.IDEMPOTENCY_CONFLICT
    codes[is_unfinished] = DEFERRED
    leaves = is_remote[payees]
    receivers = batch.homes[payees]
    is_full = _exceed_capacity(
        partition, caller_name(batch.transfers), receivers, leaves & ~is_used
    )
    is_sufficient = _are_sufficient(partition, batch) | is_remote
    is_independent = is_sufficient[payers] & is_sufficient[payees] & (payers != payees)
    is_independent &= _are_unique(batch.records) & ~is_used
    done = is_independent & ~is_full
    _post(partition, batch, done & ~leaves, done & leaves)
    codes[done & leaves], codes[is_independent & is_full] = SENT, DEFERRED
    rest = ~(is_independent | is_used)
    if rest.any():
        one_by_one = _OneByOne(partition, batch, is_sufficient, is_full, codes == DEFERRED)
        for index, command in batch.select(rest):
            codes[index], first_sequences[index], first_codes[index] = one_by_one.decide(
                index, command
            )
    first_sequences, first_codes = (
        each[codes == DUPLICATE] for each in (first_sequences, first_codes)
    )
    receivers, bitmap = receivers[codes == SENT], b""
    if (codes == DEFERRED).any():
        # A frame needs an event, and the proxy needs a frame to learn that it must resend.
        rows = np.flatnonzero(codes != DEFERRED) if (codes != DEFERRED).any() else np.arange(1)
        batch, codes, bitmap = (
            batch.take(rows),
            codes[rows],
            np.packbits(np.bincount(rows)).tobytes(),
        )
    offsets = map(partition.outboxes.next_offset, np.flatnonzero(np.bincount(receivers)).tolist())
    outcomes = Outcomes(
        codes=codes.tobytes() if codes.any() else b"",
        first_sequences=first_sequences.astype("<i8").tobytes(),
        first_codes=first_codes.tobytes(),
        accounts=batch.numbers.astype("<i4").tobytes(),
        receivers=receivers.astype("<u2").tobytes(),
        first_offsets=np.fromiter(offsets, "<i8").tobytes(),
        stored=bitmap,
    )
    # The outboxes get the transfers as they are journaled, so that a replay has the same state.
    batch = batch._replace(transfers=_without_unused_memos(batch.transfers, codes))
    return batch.transfers, outcomes, _record(partition, batch, codes, outcomes)


def _without_unused_memos(transfers: TransferBatch, codes: Codes) -> TransferBatch:
    """Drop the memos of duplicates and deferred transfers, whose events have none."""
    if not transfers.memos or not (is_unused := np.isin(codes, [DUPLICATE, DEFERRED])).any():
        return transfers
    memos = np.where(is_unused, "", np.array(transfers.memos, object)).tolist()
    return replace(transfers, memos=tuple(memos) if any(memos) else ())


def _lists_twice(numbers: Numbers) -> bool:
    """Return whether a batch lists an account twice, as only a forged one does.

    Sums by index would then understate what the account pays and receives.
    """
    return len(_repeated(numbers[numbers >= 0])) > 0


def _repeated(values: NDArray[np.integer]) -> NDArray[np.integer]:
    """Return the values that occur more than once."""
    ordered = np.sort(values)
    repeated: NDArray[np.integer] = ordered[1:][ordered[1:] == ordered[:-1]]
    return repeated


class _OneByOne:
    """Decides and posts, in order, the transfers of a batch for which order matters."""

    def __init__(
        self,
        partition: Partition,
        batch: Batch,
        is_sufficient: Mask,
        is_full: Mask,
        is_deferred: Mask,
    ) -> None:
        """`is_deferred` marks the other transfers that are deferred, and so take no sequence."""
        self._partition = partition
        self._batch = batch
        self._is_sufficient = is_sufficient
        self._is_full = is_full
        self._keys: list[bytes] = batch.records["key"].tolist()
        self._sequences = batch.first_sequence - 1 + np.cumsum(~is_deferred)
        """Each transfer's sequence, if none is deferred here."""
        self._deferred_count = 0
        self._firsts: dict[bytes, tuple[int, int, int]] = {}
        """New key → index, sequence and code of its first transfer."""
        self._uncertain: set[int] = set()
        """Indexes of the accounts whose balances depend on a deferred transfer."""

    def decide(self, index: int, command: Transfer) -> tuple[int, int, int]:
        """Return a transfer's code and, for a duplicate, the sequence and code of the original."""
        if self._keys[index] in self._firsts:
            decided = self._decide_duplicate(index)
        else:
            sequence = self._sequences.item(index) - self._deferred_count
            self._partition.layer.reservations.shortfalls.sequence = sequence - 1
            code = self._decide_new(index, command)
            self._firsts[self._keys[index]] = index, sequence, code
            decided = code, 0, 0
        self._deferred_count += decided[0] == DEFERRED
        return decided

    def _decide_duplicate(self, index: int) -> tuple[int, int, int]:
        first, sequence, code = self._firsts[self._keys[index]]
        contents = self._batch.records["content"]
        if code != DEFERRED and contents[first] != contents[index]:
            return Rejection.IDEMPOTENCY_CONFLICT, 0, 0
        if code in {DEFERRED, SENT}:
            return DEFERRED, 0, 0
        return DUPLICATE, sequence, code

    def _decide_new(self, index: int, command: Transfer) -> int:
        batch, layer = self._batch, self._partition.layer
        payer, payee = batch.columns.payers.item(index), batch.columns.payees.item(index)
        leaves = batch.homes.item(payee) != self._partition.number
        # The payee counts too: crediting it now could fund its deferred debit, which comes first.
        is_uncertain = payer in self._uncertain or payee in self._uncertain
        if self._is_full[index] or (is_uncertain and not self._is_invalid(command, leaves=leaves)):
            return self._defer(payer, payee)
        if leaves:
            verdict = layer.checks.debit(debit_of(command), ReservationKind.POSTED_DEBIT)
        else:
            verdict = layer.checks.transfer(command)
        if verdict is not None:
            return verdict if isinstance(verdict, Rejection) else self._defer(payer, payee)
        numbers, spending = batch.numbers, layer.accounts.spending
        if spending.windows:
            spending.count(
                command.from_account_id, command.amount_minor, batch.first_sequence, batch.at_ms
            )
        if leaves:
            layer.reservations.post_sent(_SEND, numbers.item(payer), command.amount_minor)
            return SENT
        layer.accounts.post_transfer(numbers.item(payer), numbers.item(payee), command.amount_minor)
        return COMPLETED

    def _defer(self, *accounts: int) -> int:
        self._uncertain.update(at for at in accounts if not self._is_sufficient[at])
        return DEFERRED

    def _is_invalid(self, command: Transfer, *, leaves: bool) -> bool:
        """Return whether a transfer is rejected whatever the balances are."""
        checks, currency = self._partition.layer.checks, command.currency
        return bool(
            command.from_account_id == command.to_account_id
            or checks.payer(command.from_account_id, currency)
            or (not leaves and checks.payee(command.to_account_id, currency))
        )


def replay(partition: Partition, decided: DecidedBatch) -> None:
    """Apply a decided batch, and assert that its caller was authorised to cause the events."""
    transfers, columns = decided.transfers, columns_of(decided.transfers)
    numbers = numbers_of(decided.outcomes)
    _, records = partition.outcomes.records(transfers, columns)
    batch = Batch(
        transfers, columns, numbers, numbers[:0], records, decided.first_sequence, decided.at_ms
    )
    codes = codes_of(transfers, decided.outcomes)
    done, sent = codes == COMPLETED, codes == SENT
    assert _may_be_debited(partition, batch)[columns.payers[done | sent]].all(), (
        f"an event from {decided.first_sequence} on was forbidden to {transfers.caller}"
    )
    _post(partition, batch, done, sent)
    _record(partition, batch, codes, decided.outcomes)


def _exceed_capacity(partition: Partition, caller: str, receivers: Numbers, leaves: Mask) -> Mask:
    """Return which of the transfers that leave the partition may not fit into their outboxes."""
    exceeds, counts = np.zeros(len(leaves), np.bool_), np.bincount(receivers[leaves])
    for receiver in np.flatnonzero(counts).tolist():
        capacity = max(partition.outboxes.capacity(receiver, caller), 0)
        if counts[receiver] > capacity:
            exceeds[np.flatnonzero(leaves & (receivers == receiver))[capacity:]] = True
    return exceeds


def _are_unique(records: Records) -> Mask:
    """Return which keys occur once. Keys that share their first 8 bytes count as equal."""
    keys = np.ndarray(len(records), np.uint64, records, strides=records.strides)
    repeated = _repeated(keys)
    return np.isin(keys, repeated, invert=True) if len(repeated) else np.ones(len(keys), np.bool_)


def _find_duplicates(
    partition: Partition, batch: Batch, used: Mask
) -> tuple[Codes, Numbers, Codes]:
    """Return codes for all transfers, and the original sequences and codes of the used keys.

    The code is DUPLICATE for duplicates of an earlier transfer, and COMPLETED for all others.
    """
    sequences, first_codes = np.zeros(len(used), np.int64), np.zeros(len(used), np.uint8)
    if used.any():
        sequences[used], first_codes[used] = partition.outcomes.find_duplicates(batch.records[used])
    return np.where(sequences, DUPLICATE, COMPLETED).astype(np.uint8), sequences, first_codes


def _are_sufficient(partition: Partition, batch: Batch) -> Mask:
    """Return which accounts certainly cover their transfers, in any order."""
    numbers, (_, payers, payees, amounts, _) = batch.numbers, batch.columns
    are_sufficient = np.zeros(len(numbers), np.bool_)
    if _may_overflow(amounts):
        return are_sufficient
    known = (numbers >= 0).nonzero()[0]
    debits, credits_ = batch_postings(payers, payees, amounts)
    paid = -net_changes([debits], len(numbers))[known]
    received = net_changes([credits_], len(numbers))[known]
    are_sufficient[known] = partition.layer.checks.certainly_fine(
        numbers[known], batch.transfers.currency, paid, received, may_send=len(known) < len(numbers)
    )
    return are_sufficient


def _may_overflow(amounts_minor: Numbers) -> bool:
    """Return whether a sum of these amounts may not fit in 64 bits."""
    return int(amounts_minor.max()) > AMOUNT_MINOR_MAX // len(amounts_minor)


def _post(partition: Partition, batch: Batch, done: Mask, sent: Mask) -> None:
    numbers, (_, payers, payees, amounts, _) = batch.numbers, batch.columns
    postings = batch_postings(payers, payees, np.where(done, amounts, 0))
    partition.accounts.post_net(numbers, net_changes(postings, len(numbers)))
    rows = np.flatnonzero(sent)
    partition.layer.reservations.post_all_sent(_SEND, numbers[payers[rows]], amounts[rows])
    if partition.accounts.spending.windows:
        paid = done | sent
        partition.accounts.count_spending(
            numbers[payers[paid]], amounts[paid], batch.first_sequence, batch.at_ms
        )


def _record(partition: Partition, batch: Batch, codes: Codes, outcomes: Outcomes) -> list[Range]:
    """Add a posted batch to the idempotency store and the outboxes. Return the outboxes' part."""
    partition.layer.reservations.shortfalls.sequence = batch.first_sequence + len(codes) - 1
    rows = np.flatnonzero(_HAS_RECORD[codes])
    partition.outcomes.insert_batch(
        batch.records.take(rows), batch.first_sequence + rows, codes[rows]
    )
    ranges = [
        Range(
            receiver,
            first_offset,
            subset_of(batch.transfers, batch.columns, rows),
            batch.numbers[batch.columns.payers[rows]].tobytes(),
            (batch.first_sequence + rows).tobytes(),
            batch.records.take(rows).tobytes(),
            batch.at_ms,
        )
        for receiver, first_offset, rows in sent_ranges(outcomes)
    ]
    for sent in ranges:
        partition.outboxes.append(sent, caller_name(batch.transfers))
    return ranges


def _may_be_debited(partition: Partition, batch: Batch) -> Mask:
    caller, ids = batch.transfers.caller, batch.columns.account_ids
    may_be = np.zeros(len(ids), np.bool_)
    if caller is None or caller.may_debit_any:
        return ~may_be
    for payer in set(batch.columns.payers.tolist()):
        may_be[payer] = partition.layer.owners.may_debit(caller, ids[payer].decode())
    return may_be


# --- credits from other partitions ---


def receive(partition: Partition, credits_: CreditRange, columns: Columns) -> ReceivedRange | None:
    """Decide and apply a range of credits. Return None unless it starts at the next offset."""
    sender, first_offset, transfers = credits_.sender, credits_.first_offset, credits_.transfers
    partition.inboxes.owe(sender, first_offset)
    if first_offset != partition.inboxes.next_offset(sender):
        return None
    accounts, (ids, _, payees, amounts, _) = partition.accounts, columns
    (here,) = np.bincount(payees).nonzero()
    numbers = np.full(len(ids), -1)
    numbers[here] = [accounts.numbers.get(each.decode(), -1) for each in ids[here].tolist()]
    checks = partition.layer.checks
    has_headroom = np.zeros(len(ids), np.bool_)
    if not (_may_overflow(amounts) or _lists_twice(numbers)):
        known, received = np.flatnonzero(numbers >= 0), np.zeros(len(ids), np.int64)
        np.add.at(received, payees, amounts)
        has_headroom[known] = checks.certainly_fine(
            numbers[known],
            transfers.currency,
            np.zeros_like(known),
            received[known],
            may_send=False,
        )
    done, codes = has_headroom[payees], np.zeros(len(payees), np.uint8)
    accounts.post_moves(_RECEIVE, numbers[payees[done]], amounts[done])
    if rest := np.flatnonzero(~done).tolist():
        for index, credit in zip(rest, commands_of(transfers, columns, rest), strict=True):
            reason = checks.credit(credit.to_account_id, credit.currency, credit.amount_minor)
            if reason is None:
                accounts.post_move(_RECEIVE, numbers.item(payees[index]), credit.amount_minor)
            codes[index] = reason or COMPLETED
    outcomes = Outcomes(
        codes=codes.tobytes() if codes.any() else b"", accounts=numbers.astype("<i4").tobytes()
    )
    received_range = ReceivedRange(sender, first_offset, transfers, outcomes)
    _advance_inbox(partition, received_range, codes)
    return received_range


def replay_received(partition: Partition, frame: ReceivedBatch) -> None:
    """Apply ranges of credits that were decided."""
    for received in frame.ranges:
        transfers = received.transfers
        numbers = numbers_of(received.outcomes)
        codes = codes_of(transfers, received.outcomes)
        payees = np.frombuffer(transfers.payees, "<u4")[codes == COMPLETED]
        amounts = np.frombuffer(transfers.amounts_minor, "<i8")[codes == COMPLETED]
        partition.accounts.post_moves(_RECEIVE, numbers[payees], amounts)
        _advance_inbox(partition, received, codes)


def _advance_inbox(partition: Partition, received: ReceivedRange, codes: Codes) -> None:
    rows, first = np.flatnonzero(codes), received.first_offset
    rejected = zip((first + rows).tolist(), map(Rejection, codes[rows].tolist()), strict=True)
    partition.inboxes.advance(received.sender, first, len(codes), rejected)
    partition.layer.reservations.shortfalls.sequence += len(codes)
