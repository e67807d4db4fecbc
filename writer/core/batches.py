"""Decides and replays lists of transfers, most of them at once.

Order matters only for accounts that could run short or exceed the balance limit, and for new
transaction ids that occur twice in the list. Most other transfers succeed in any order, so they are
completed together. Repeats of earlier transfers are recognised together. The partition's ordinary
rules decide the rest one by one. So the outcome is the same as if they decided the whole list.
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
from contracts.rejections import NOT_REMEMBERED
from writer.core.fingerprints import Words
from writer.core.idempotency import Records
from writer.core.partition import Partition
from writer.core.rejections import rejection_within

Mask = NDArray[np.bool_]
Codes = NDArray[np.uint8]

_LEARNT: Final = 65_536
"""Accounts that `quick_numbers` learns with each list. After a start there may be millions."""


class Batch(NamedTuple):
    """A list of transfers with the place of its events in the journal."""

    transfers: TransferBatch
    columns: Columns
    numbers: Numbers
    """The number of each account, -1 for an unknown one."""
    records: Records
    """A record for each transfer, still without its outcome."""
    first_sequence: int
    at_ms: int

    def some(self, chosen: Mask) -> Iterator[tuple[int, Transfer]]:
        """Yield some transfers in order, each with its place in the list."""
        places: list[int] = chosen.nonzero()[0].tolist()
        return zip(places, commands_of(self.transfers, self.columns, places), strict=True)


def batch_of(
    partition: Partition,
    transfers: TransferBatch,
    columns: Columns,
    first_sequence: int,
    at_ms: int,
) -> Batch:
    """Return a list that can be decided now."""
    accounts, records = partition.outcomes.records(transfers, columns)
    numbers = _numbers(partition, columns.account_ids, accounts)
    return Batch(transfers, columns, numbers, records, first_sequence, at_ms)


def _numbers(partition: Partition, account_ids: Texts, prints: Words) -> Numbers:
    """Return the number of each account, -1 for an unknown one."""
    accounts, fingerprints = partition.accounts, partition.outcomes.fingerprints
    assert fingerprints is not None, "a journal begins with an epoch"
    known = len(partition.quick_numbers)
    if new := accounts.account_ids[known : known + _LEARNT]:
        partition.quick_numbers.add(fingerprints.accounts(new))
    numbers = partition.quick_numbers.find(prints)
    for place in (numbers < 0).nonzero()[0].tolist():
        numbers[place] = accounts.numbers.get(account_ids[place].decode(), -1)
    return numbers


def decide(partition: Partition, batch: Batch) -> Outcomes | None:
    """Decide a list, and apply its events.

    Change nothing and return None if the list has an account twice, or an account that is locked or
    belongs to another partition. Do the same if its caller may not debit one of the payers: the
    journal stores a decided list whole, and must not store the content of forbidden transfers.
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
    codes, first_sequences, first_codes = _duplicate(partition, batch, is_used)
    is_new = _are_single(batch.records) & ~is_used
    done = _are_sufficient(partition.accounts, batch) & is_new
    _post(partition.accounts, batch, done)
    for place, command in batch.some(~done & (codes == COMPLETED)):
        if is_new[place]:
            codes[place] = _decide_new(partition.accounts, command)
            continue
        event = partition.decide(command)
        match event:
            case TransferCompleted():
                pass
            case TransferRejected():
                codes[place] = event.reason
            case TransferDeduplicated():
                codes[place], first_sequences[place] = DUPLICATE, event.first_sequence
                first = partition.outcomes.find(event.from_account_id, event.transaction_id)
                assert first is not None, "it has just been found"
                first_codes[place] = first.reason or COMPLETED
            case _:
                raise AssertionError("a transfer within a partition has an outcome at once")
        partition.evolve(event, batch.first_sequence + place, batch.at_ms)
    _remember(partition, batch, codes, is_new)
    is_duplicate = codes == DUPLICATE
    return Outcomes(
        codes=codes.tobytes() if codes.any() else b"",
        first_sequences=first_sequences[is_duplicate].astype("<i8").tobytes(),
        first_codes=first_codes[is_duplicate].tobytes(),
        accounts=numbers.astype("<i4").tobytes(),
    )


def replay(partition: Partition, decided: DecidedBatch) -> None:
    """Apply a decided list, and assert that its caller was allowed to cause the events."""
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
    _remember(partition, batch, codes, ~np.isin(codes, [DUPLICATE, *NOT_REMEMBERED]))


def _are_used(partition: Partition, records: Records) -> Mask:
    """Return which names have an outcome, or belong to an unfinished transfer."""
    outcomes = partition.outcomes
    used = {*outcomes.known, *map(outcomes.name, partition.legs.payers.values())}
    if not used:
        return np.zeros(len(records), np.bool_)
    return np.fromiter(map(used.__contains__, records["name"].tolist()), np.bool_, len(records))


def _are_single(records: Records) -> Mask:
    """Return which names occur once. Names with the same first 8 bytes don't count."""
    keys = np.ndarray(len(records), np.uint64, records, strides=records.strides)
    ordered = np.sort(keys)
    return np.isin(keys, ordered[1:][ordered[1:] == ordered[:-1]], invert=True)


def _duplicate(partition: Partition, batch: Batch, used: Mask) -> tuple[Codes, Numbers, Codes]:
    """Return codes for all transfers, and the first sequences and codes of the used ones.

    The code is REPEATED for those that repeat an earlier transfer, and COMPLETED for all others.
    """
    sequences, first_codes = np.zeros(len(used), np.int64), np.zeros(len(used), np.uint8)
    if used.any():
        sequences[used], first_codes[used] = partition.outcomes.duplicate(batch.records[used])
    return np.where(sequences, DUPLICATE, COMPLETED).astype(np.uint8), sequences, first_codes


def _are_sufficient(accounts: Accounts, batch: Batch) -> Mask:
    """Return which transfers succeed in any order, if their names are new."""
    numbers, (_, payers, payees, amounts, _) = batch.numbers, batch.columns
    if int(amounts.max()) > AMOUNT_MINOR_MAX // len(amounts):
        return np.zeros(len(amounts), np.bool_)  # their sums may leave 64 bits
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
    """Decide a transfer whose name is new and whose caller may debit the payer. Return its code."""
    reason = rejection_within(accounts, command)
    if reason is None:
        numbers = accounts.numbers
        payer, payee = numbers[command.from_account_id], numbers[command.to_account_id]
        accounts.post_transfer(payer, payee, command.amount_minor)
    return reason or COMPLETED


def _remember(partition: Partition, batch: Batch, codes: Codes, chosen: Mask) -> None:
    """Remember the outcomes of some transfers, whose names have none."""
    sequences = np.arange(batch.first_sequence, batch.first_sequence + len(codes))
    partition.outcomes.remember_all(batch.records[chosen], sequences[chosen], codes[chosen])


def _may_be_debited(partition: Partition, batch: Batch) -> Mask:
    caller, ids = batch.transfers.caller, batch.columns.account_ids
    may_be = np.zeros(len(ids), np.bool_)
    if caller is None or caller.may_debit_any:
        return ~may_be
    for payer in set(batch.columns.payers.tolist()):
        may_be[payer] = partition.may_debit(caller, ids[payer].decode())
    return may_be
