"""Checks that the refunds of a payment return at most what it paid between each pair of accounts.

A refund cites what its original paid. The first pass over a history checks refunds against their
citations. The original can be of any age, so a second pass, which only a history with refunds
needs, checks the citations against the originals. Both keep their state in a temporary database.

A refund's first payer was a payee of the original. So the journal in which the refund begins has an
earlier event that credits the original, and names all of its transfers. After a split, that
event may be in the past that the journal has inherited.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from typing import Final, Protocol

import numpy as np

from contracts.identifiers import IdempotencyKey
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages import events
from contracts.messages.batches import COMPLETED, codes_of, columns_of
from contracts.messages.commands import CountedRefund, LinkedTransfer, OfTransaction, Refund
from contracts.messages.frames import DecidedBatch, EventFrame, JournalFrame, ReceivedBatch
from ewallet.audit import batches
from ewallet.audit.context import Context
from ewallet.audit.findings import Finding, ViolationError
from ewallet.audit.keys import ConsumedKeys, Words, texts_of
from ewallet.audit.payments.branches import PAYING

_RULE: Final = "refund"
_CHUNK_KEYS: Final = 4_096

_SCHEMA: Final = """
CREATE TABLE totals (
    original_payer, original_id, payer, payee, refunded, in_flight,
    PRIMARY KEY (original_payer, original_id, payer, payee)
) WITHOUT ROWID;
CREATE TABLE citations (
    original_payer, original_id, payer, payee, journal, sequence,
    cited, paid, cited_exempt, exempt, cited_received, received
);
CREATE INDEX by_pair ON citations (original_payer, original_id, payer, payee);
"""
"""`payer` and `payee` are the refund's. Amounts are in minor units."""
_OF_PAIR: Final = "original_payer = ? AND original_id = ? AND payer = ? AND payee = ?"

Pair = tuple[str, str, str, str]
"""The original's key, and the refund's payer and payee."""
_Payment = tuple[int, IdempotencyKey, dict[tuple[str, str], int]]
"""The sequence of a credit, its payment's key, and what that paid by payer and payee."""


class LostPayments(Protocol):
    """What is known of the payments before a history's base."""

    def refund_totals(self, pair: Pair) -> tuple[int, int]:
        """Return what was refunded and what was in flight at the base, in minor units."""

    def may_have_paid(self, key: IdempotencyKey) -> bool:
        """Return whether a payment was completed or in flight at the base."""


class Refunds:
    """The refunds of a history. Methods that take an event's context raise ViolationError."""

    def __init__(
        self, database: sqlite3.Connection, keys: ConsumedKeys, lost: LostPayments
    ) -> None:
        """`database` is empty. `keys` lends its hash function."""
        database.executescript(_SCHEMA)
        self._database = database
        self._keys = keys
        self._lost = lost
        self.journals: set[int] = set()
        """The partitions in which refunds have cited an original."""

    # --- the first pass ---

    def cite(self, at: Context, transaction: OfTransaction, refund: Refund) -> None:
        """Note what a new refund says of its original. One that cites a 0 can only be rejected."""
        transfers = transaction.transfers
        uncited = (None,) * len(transfers)  # NULL, for which no comparison is true
        columns = (
            refund.paid_minor,
            refund.exempt_minor if isinstance(refund, CountedRefund) else uncited,
            refund.received_minor if isinstance(refund, CountedRefund) else uncited,
        )
        if any(len(column) != len(transfers) for column in columns):
            raise ViolationError(_RULE, "a refund does not cite an amount for each transfer")
        if all(refund.paid_minor):
            self.journals.add(at.partition)
            self._database.executemany(
                "INSERT INTO citations VALUES (?, ?, ?, ?, ?, ?, ?, 0, ?, 0, ?, 0)",
                [
                    (*_pair(refund, each), at.partition, at.sequence, *cited)
                    for each, *cited in zip(transfers, *columns, strict=True)
                ],
            )

    def exempted_minor(self, transaction: OfTransaction, refund: CountedRefund, payer: str) -> int:
        """Return the exempt parts that other refunds have left a payer, right after `reserve`."""
        unused: dict[Pair, int] = {}
        for index, pair, amount_minor in legs_of(transaction, refund, {payer}):
            unused.setdefault(pair, refund.exempt_minor[index] - sum(self._totals(pair)))
            unused[pair] += amount_minor  # the totals include this refund
        return sum(max(each, 0) for each in unused.values())

    def reserve(self, transaction: OfTransaction, refund: Refund, payers: set[str]) -> None:
        """Check the debits of some payers, and count them as in flight."""
        self._check_totals(transaction, refund, payers)
        for index, pair, amount_minor in legs_of(transaction, refund, payers):
            refunded_minor, in_flight_minor = self._totals(pair)
            in_flight_minor += amount_minor
            if (excess_minor := refunded_minor + in_flight_minor - refund.paid_minor[index]) > 0:
                raise ViolationError(
                    _RULE,
                    f"the refunds of {pair[1]} of {pair[0]} return {excess_minor} minor units more"
                    f" than {pair[3]} paid to {pair[2]}",
                )
            self._store(pair, refunded_minor, in_flight_minor)

    def end(
        self, transaction: OfTransaction, refund: Refund, payers: set[str], *, is_posted: bool
    ) -> None:
        """Post or release the debits that were reserved."""
        if is_posted:
            self._check_totals(transaction, refund, payers)
        for _, pair, amount_minor in legs_of(transaction, refund, payers):
            refunded_minor, in_flight_minor = self._totals(pair)
            refunded_minor += amount_minor if is_posted else 0
            self._store(pair, refunded_minor, in_flight_minor - amount_minor)

    def _check_totals(self, transaction: OfTransaction, refund: Refund, payers: set[str]) -> None:
        """Check what an event says was refunded before it: a writer relies on that in a replay."""
        for index, pair, _ in legs_of(transaction, refund, payers):
            refunded_minor, _ = self._totals(pair)
            if refund.refunded_minor[index : index + 1] != (refunded_minor,):
                raise ViolationError(
                    _RULE,
                    f"the event does not record that {pair[2]} has refunded {refunded_minor} minor"
                    f" units of {pair[1]} of {pair[0]} to {pair[3]}",
                )

    def _totals(self, pair: Pair) -> tuple[int, int]:
        query = f"SELECT refunded, in_flight FROM totals WHERE {_OF_PAIR}"  # noqa: S608
        return self._database.execute(query, pair).fetchone() or self._lost.refund_totals(pair)

    def _store(self, pair: Pair, refunded_minor: int, in_flight_minor: int) -> None:
        row = (*pair, refunded_minor, in_flight_minor)
        self._database.execute("REPLACE INTO totals VALUES (?, ?, ?, ?, ?, ?)", row)

    # --- the second pass ---

    def find_originals(self, partition: int, partition_count: int, frame: JournalFrame) -> None:
        """Note what the cited payments in a verified frame paid.

        `partition_count` is that of the frame's time. It tells which later forks inherit the frame.
        """
        journals = partition_count, partition
        payments = _credited(frame) if isinstance(frame, EventFrame) else self._maybe_cited(frame)
        self._database.executemany(
            f"UPDATE citations SET paid = ?, exempt = ?, received = ? WHERE {_OF_PAIR}"  # noqa: S608
            " AND journal % ? = ? AND sequence > ?",
            (
                (*_citable(sums, payer, payee), *key, payee, payer, *journals, sequence)
                for sequence, key, sums in payments
                for payer, payee in sums
            ),
        )

    def unsupported(self) -> Finding | None:
        """Return a refund whose citations allow more than its original does, if there is one."""
        query = (
            "SELECT * FROM citations"
            " WHERE paid < cited OR exempt < cited_exempt OR received > cited_received"
            " ORDER BY rowid"
        )
        for *row, cited_exempt, exempt, cited_received, received in self._database.execute(query):
            first_payer, original_id, payer, payee, partition, sequence, cited, paid = row
            if not paid and self._lost.may_have_paid((first_payer, original_id)):
                continue
            if paid < cited:
                missing = "no such payment had completed, or it is a refund"
                fact = f"it paid {paid}" if paid else missing
                detail = (
                    f"a refund says that {original_id} of {first_payer} paid {cited} minor units"
                    f" from {payee} to {payer}, but {fact}"
                )
            elif exempt < cited_exempt:
                detail = (
                    f"a refund says that {payer} may return {cited_exempt} minor units of"
                    f" {original_id} of {first_payer} to {payee} without spending, not {exempt}"
                )
            else:
                detail = (
                    f"a refund says that {payee} received {cited_received} minor units in"
                    f" {original_id} of {first_payer}, not {received}"
                )
            return Finding(partition, sequence, _RULE, detail)
        return None

    def _maybe_cited(self, frame: DecidedBatch | ReceivedBatch) -> Iterator[_Payment]:
        """Yield the credited transfers of a batch whose keys have a cited key's fingerprint."""
        cited = self._cited
        for sequence, part in batches.parts_of(frame):
            ids, payers, payees, amounts_minor, transaction_ids = columns_of(part.transfers)
            fingerprints = self._keys.fingerprints(ids.take(payers), transaction_ids)
            is_cited = cited.take(np.searchsorted(cited, fingerprints), mode="clip") == fingerprints
            is_cited &= codes_of(part.transfers, part.outcomes) == COMPLETED
            for row in np.flatnonzero(is_cited).tolist():
                payer, payee = ids[payers[row]].decode(), ids[payees[row]].decode()
                key = payer, transaction_ids[row].decode()
                yield sequence + row, key, {(payer, payee): int(amounts_minor[row])}

    @cached_property
    def _cited(self) -> Words:
        """The sorted fingerprints of the originals' keys."""
        rows = self._database.execute("SELECT DISTINCT original_payer, original_id FROM citations")
        chunks = []
        while keys := rows.fetchmany(_CHUNK_KEYS):
            chunks.append(self._keys.fingerprints(*map(texts_of, zip(*keys, strict=True))))
        return np.sort(np.concatenate(chunks))


def _citable(sums: dict[tuple[str, str], int], payer: str, payee: str) -> tuple[int, ...]:
    """Return what a payment paid between two accounts, its exempt part, and what the payer got."""
    paid_minor = sums[payer, payee]
    kept_minor = paid_minor - sum(sums[pair] for pair in sums if pair[0] == payee)
    received_minor = sum(sums[pair] for pair in sums if pair[1] == payer)
    amounts = paid_minor, max(kept_minor, 0), received_minor
    return tuple(min(each, AMOUNT_MINOR_MAX) for each in amounts)


def _pair(refund: Refund, transfer: LinkedTransfer) -> Pair:
    original = refund.from_account_id, refund.transaction_id
    return (*original, transfer.from_account_id, transfer.to_account_id)


def legs_of(
    transaction: OfTransaction, refund: Refund, payers: set[str]
) -> Iterator[tuple[int, Pair, int]]:
    """Yield the index, pair and amount of each transfer of some payers."""
    for index, each in enumerate(transaction.transfers):
        if each.from_account_id in payers:
            yield index, _pair(refund, each), each.amount_minor


def _credited(frame: EventFrame) -> Iterator[_Payment]:
    """Yield the payments that a frame credits for good, except refunds."""
    for sequence, event in enumerate(frame.events, frame.first_sequence):
        sums = Counter[tuple[str, str]]()
        if isinstance(event, events.TransferCompleted | events.CreditApplied) or (
            isinstance(event, events.StepTaken) and event.step in PAYING
        ):
            sums[event.from_account_id, event.to_account_id] = event.amount_minor
        elif isinstance(event, events.TransactionCompleted | events.SharePosted) and not (
            isinstance(event.terms, Refund)
        ):
            for each in event.transfers:
                sums[each.from_account_id, each.to_account_id] += each.amount_minor
        else:
            continue
        yield sequence, (event.from_account_id, event.transaction_id), sums
