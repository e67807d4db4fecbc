"""Vectorised deciding and replaying of transfer batches.

Order matters only for accounts that could run out of funds or headroom, and for new idempotency
keys that occur twice in the batch. Most other transfers succeed in any order, so they are completed
together, and duplicates of earlier transfers are detected together. The partition's ordinary rules
decide the rest one by one. The outcomes are the same as if those rules had decided the whole batch.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from contracts.accounts import Accounts
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.batches import (
    COMPLETED,
    DUPLICATE,
    Columns,
    Numbers,
    Outcomes,
    Texts,
    TransferBatch,
    columns_of,
    commands_of,
    numbers_of,
)
from contracts.messages.commands import Transfer
from contracts.messages.events import TransferCompleted, TransferDeduplicated, TransferRejected
from contracts.messages.frames import DecidedBatch
from contracts.postings import batch_postings, net_changes
from contracts.rejections import KEY_NOT_CONSUMED
from writer.core.checks import check_transfer
from writer.core.fingerprints import Words
from writer.core.idempotency import Records
from writer.core.partition import Partition

Mask = NDArray[np.bool_]
Codes = NDArray[np.uint8]

_INDEXED_PER_BATCH: Final = 65_536
"""Accounts added to `account_table` per batch. After a restart, millions may be waiting."""


class Batch(NamedTuple):
    """A batch of transfers, with the position of its events in the journal."""

    transfers: TransferBatch
    columns: Columns
    numbers: Numbers
    """The number of each account, -1 for an unknown one."""
    records: Records
    """One idempotency record per transfer, without its outcome yet."""
    first_sequence: int
    at_ms: int

    def select(self, chosen: Mask) -> Iterator[tuple[int, Transfer]]:
        """Yield (index, transfer) for the chosen transfers, in order."""
        indexes: list[int] = chosen.nonzero()[0].tolist()
        return zip(indexes, commands_of(self.transfers, self.columns, indexes), strict=True)


def batch_of(
    partition: Partition,
    transfers: TransferBatch,
    columns: Columns,
    first_sequence: int,
    at_ms: int,
) -> Batch:
    """Prepare a batch for `decide`: fingerprint its transfers and resolve its accounts."""
    accounts, records = partition.outcomes.records(transfers, columns)
    numbers = _numbers(partition, columns.account_ids, accounts)
    return Batch(transfers, columns, numbers, records, first_sequence, at_ms)


def _numbers(partition: Partition, account_ids: Texts, account_fingerprints: Words) -> Numbers:
    """Return the number of each account, -1 for an unknown one."""
    accounts, fingerprints = partition.accounts, partition.outcomes.fingerprints
    assert fingerprints is not None, "a journal begins with an epoch"
    known = len(partition.account_table)
    if new := accounts.account_ids[known : known + _INDEXED_PER_BATCH]:
        partition.account_table.add(fingerprints.accounts(new))
    numbers = partition.account_table.find(account_fingerprints)
    for index in (numbers < 0).nonzero()[0].tolist():
        numbers[index] = accounts.numbers.get(account_ids[index].decode(), -1)
    return numbers


def decide(partition: Partition, batch: Batch) -> Outcomes | None:
    """Decide a batch and apply its events.

    Return None without changing anything if the batch lists an account twice, or has one that is
    locked or belongs to another partition. Likewise if its caller may not debit one of the payers:
    the journal stores a decided batch whole, and must not store the content of forbidden transfers.
    """
    numbers = batch.numbers
    unknown = map(bytes.decode, batch.columns.account_ids[numbers < 0])
    known = numbers[numbers >= 0]
    is_locked = np.isin(known, [*partition.legs.locked]).any()
    is_twice = not np.diff(np.sort(known)).all()
    if is_locked or is_twice or not all(map(partition.owns, unknown)):
        return None
    if not _may_be_debited(partition, batch)[batch.columns.payers].all():
        return None
    is_used = _are_used(partition, batch.records)
    codes, first_sequences, first_codes = _find_duplicates(partition, batch, is_used)
    is_new = _are_unique(batch.records) & ~is_used
    done = _are_sufficient(partition.accounts, batch) & is_new
    _post(partition.accounts, batch, done)
    for index, command in batch.select(~done & (codes == COMPLETED)):
        if is_new[index]:
            codes[index] = _decide_new(partition.accounts, command)
            continue
        event = partition.decide(command)
        match event:
            case TransferCompleted():
                pass
            case TransferRejected():
                codes[index] = event.reason
            case TransferDeduplicated():
                codes[index], first_sequences[index] = DUPLICATE, event.first_sequence
                first = partition.outcomes.find(event.from_account_id, event.transaction_id)
                assert first is not None, "it has just been found"
                first_codes[index] = first.reason or COMPLETED
            case _:
                raise AssertionError("a transfer within a partition has an outcome at once")
        partition.evolve(event, batch.first_sequence + index, batch.at_ms)
    _insert_records(partition, batch, codes, is_new)
    is_duplicate = codes == DUPLICATE
    return Outcomes(
        codes=codes.tobytes() if codes.any() else b"",
        first_sequences=first_sequences[is_duplicate].astype("<i8").tobytes(),
        first_codes=first_codes[is_duplicate].tobytes(),
        accounts=numbers.astype("<i4").tobytes(),
    )


def replay(partition: Partition, decided: DecidedBatch) -> None:
    """Apply a decided batch, and assert that its caller was authorised to cause the events."""
    transfers, columns = decided.transfers, columns_of(decided.transfers)
    numbers = numbers_of(transfers, partition.accounts.numbers, decided.outcomes)
    _, records = partition.outcomes.records(transfers, columns)
    batch = Batch(transfers, columns, numbers, records, decided.first_sequence, decided.at_ms)
    codes = np.frombuffer(decided.outcomes.codes or bytes(decided.count), np.uint8)
    done = codes == COMPLETED
    assert _may_be_debited(partition, batch)[columns.payers[done]].all(), (
        f"an event from {decided.first_sequence} on was forbidden to {transfers.caller}"
    )
    _post(partition.accounts, batch, done)
    _insert_records(partition, batch, codes, ~np.isin(codes, [DUPLICATE, *KEY_NOT_CONSUMED]))


def _are_used(partition: Partition, records: Records) -> Mask:
    """Return which keys have an outcome or belong to an unfinished transfer."""
    outcomes = partition.outcomes
    used = {*outcomes.known, *map(outcomes.key_fingerprint, partition.legs.payers.values())}
    if not used:
        return np.zeros(len(records), np.bool_)
    return np.fromiter(map(used.__contains__, records["key"].tolist()), np.bool_, len(records))


def _are_unique(records: Records) -> Mask:
    """Return which keys occur once. Keys that share their first 8 bytes count as equal."""
    keys = np.ndarray(len(records), np.uint64, records, strides=records.strides)
    ordered = np.sort(keys)
    return np.isin(keys, ordered[1:][ordered[1:] == ordered[:-1]], invert=True)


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


def _are_sufficient(accounts: Accounts, batch: Batch) -> Mask:
    """Run the batch funds check: return which transfers succeed in any order, given new keys."""
    numbers, (_, payers, payees, amounts, _) = batch.numbers, batch.columns
    if int(amounts.max()) > AMOUNT_MINOR_MAX // len(amounts):
        return np.zeros(len(amounts), np.bool_)  # their sums may overflow 64 bits
    known = (numbers >= 0).nonzero()[0]
    debits, credits_ = batch_postings(payers, payees, amounts)
    paid, received = -net_changes([debits], len(numbers)), net_changes([credits_], len(numbers))
    are_sufficient = np.zeros(len(numbers), np.bool_)
    are_sufficient[known] = accounts.are_sufficient(
        numbers[known], batch.transfers.currency, paid[known], received[known]
    )
    found: Mask = are_sufficient[payers] & are_sufficient[payees] & (payers != payees)
    return found


def _post(accounts: Accounts, batch: Batch, done: Mask) -> None:
    numbers, (_, payers, payees, amounts, _) = batch.numbers, batch.columns
    postings = batch_postings(payers, payees, np.where(done, amounts, 0))
    accounts.post_net(numbers, net_changes(postings, len(numbers)))


def _decide_new(accounts: Accounts, command: Transfer) -> int:
    """Decide an authorised transfer with a new idempotency key, and return its code."""
    reason = check_transfer(accounts, command)
    if reason is None:
        numbers = accounts.numbers
        payer, payee = numbers[command.from_account_id], numbers[command.to_account_id]
        accounts.post_transfer(payer, payee, command.amount_minor)
    return reason or COMPLETED


def _insert_records(partition: Partition, batch: Batch, codes: Codes, chosen: Mask) -> None:
    """Add the chosen outcomes to the idempotency store. Their keys must be new."""
    sequences = np.arange(batch.first_sequence, batch.first_sequence + len(codes))
    partition.outcomes.insert_batch(batch.records[chosen], sequences[chosen], codes[chosen])


def _may_be_debited(partition: Partition, batch: Batch) -> Mask:
    caller, ids = batch.transfers.caller, batch.columns.account_ids
    may_be = np.zeros(len(ids), np.bool_)
    if caller is None or caller.may_debit_any:
        return ~may_be
    for payer in set(batch.columns.payers.tolist()):
        may_be[payer] = partition.may_debit(caller, ids[payer].decode())
    return may_be
