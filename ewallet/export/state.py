"""What the tables remember between frames, and the rows that they have yet to write."""

from array import array
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa
from msgspec import Struct, structs

from contracts.arrays import Numbers
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.events import PartitionSplit
from contracts.postings import OpenBranch
from contracts.slot_map import SlotMap
from ewallet.export.outbox import Outbox
from ewallet.export.rows import (
    AccountRow,
    AssetRow,
    ClearingRow,
    EntryRow,
    HoldRow,
    Row,
    TransferRow,
    TransferStatus,
    batch_of_rows,
    final_batch,
)

CHUNK_ROWS: Final = 65_536
"""Rows of one table that are converted and written together. This bounds the memory."""

Sink = Callable[[type[Row], pa.RecordBatch], None]
"""Takes a final batch of a table."""

Key = tuple[int, str, str]
"""A partition, an account id and a transaction id."""


class Snapshot(Struct, array_like=True, tag=7):
    """A `State` between two runs of `ewallet sql`. Increase the tag when it or a row changes."""

    currencies: list[str] = []
    assets: list[AssetRow] = []
    accounts: list[AccountRow] = []
    indexes_by_number: dict[int, list[int]] = {}
    holds: dict[tuple[str, str], HoldRow] = {}
    started: dict[Key, list[TransferRow]] = {}
    branches: dict[Key, OpenBranch] = {}
    outboxes: dict[tuple[int, int], tuple[int, list[TransferRow]]] = {}


class State:
    """Accounts, and whatever is unfinished. It does not grow with the number of transfers."""

    def __init__(self, sink: Sink, snapshot: Snapshot, chunk_rows: int = CHUNK_ROWS) -> None:
        """`sink` takes the rows that will never change."""
        self._sink = sink
        self._chunk_rows = chunk_rows
        self._currencies = {each: index for index, each in enumerate(snapshot.currencies)}
        self.assets = snapshot.assets
        self.accounts = snapshot.accounts
        """In the order of their opening. Their balances are in `_balances`."""
        self.indexes = {each.account_id: index for index, each in enumerate(self.accounts)}
        """Account id → index in `accounts`."""
        self.indexes_by_number = defaultdict[int, "array[int]"](lambda: array("q"))
        """For each partition, the indexes of its accounts by the numbers that batches store."""
        for partition, indexes in snapshot.indexes_by_number.items():
            self.indexes_by_number[partition].extend(indexes)
        self._balances = array("q", (each.balance for each in self.accounts))
        self.holds = snapshot.holds
        """The open holds, by account id and hold id."""
        self.started = snapshot.started
        """The rows of unfinished transactions, and of unfinished transfers that take steps."""
        self.branches = snapshot.branches
        self.outboxes = defaultdict[tuple[int, int], Outbox](Outbox)
        """By sender and receiver."""
        for pair, (first_offset, rows) in snapshot.outboxes.items():
            self.outboxes[pair] = Outbox(first_offset)
            self.outboxes[pair].unsettled += rows
        self.transfers = _Buffer(TransferRow)
        self.entries = _Buffer(EntryRow)
        self.clearing = _Buffer(ClearingRow)
        self.closed_holds = _Buffer(HoldRow)

    def currency(self, currency: str) -> int:
        """Return the number that stands for a currency in rows."""
        return self._currencies.setdefault(currency, len(self._currencies))

    def open(self, account: AccountRow) -> None:
        """Add an account."""
        self.indexes[account.account_id] = len(self.accounts)
        self.indexes_by_number[account.partition].append(len(self.accounts))
        self.accounts.append(account)
        self._balances.append(account.balance)

    def split(self, split: PartitionSplit, at_ms: int) -> None:
        """Apply one partition's record of a split. A parent's comes after those of its forks."""
        indexes = self.indexes_by_number[split.parent]
        if split.is_fork:
            self.indexes_by_number[split.partition] = indexes[:]
            return
        for (sender, _), outbox in self.outboxes.items():
            if sender == split.partition:
                outbox.first_offset = 0
        self.flush(is_last=True)  # brings the balances up to date
        partition_of = SlotMap.of(split.partition_counts).partition_of
        moved_minor = Counter[tuple[int, int]]()
        for index in indexes:
            account = self.accounts[index]
            home = partition_of(account.account_id)
            if account.partition == split.partition != home:
                account.partition = home
                moved_minor[home, account.currency] += self._balances[index]
        currencies = list(self._currencies)
        for (fork, currency), amount_minor in sorted(moved_minor.items()):
            self.post_clearing(amount_minor, currencies[currency], at_ms, split.partition)
            self.post_clearing(-amount_minor, currencies[currency], at_ms, fork)

    def post_clearing(self, amount_minor: int, currency: str, at_ms: int, partition: int) -> None:
        """Record a posting to IN_TRANSIT. A batch's sum takes several rows if it is too large."""
        while amount_minor:
            part = max(-AMOUNT_MINOR_MAX, min(amount_minor, AMOUNT_MINOR_MAX))
            self.clearing.rows.append(ClearingRow(part, self.currency(currency), at_ms, partition))
            amount_minor -= part

    def flush(self, *, is_last: bool = False) -> None:
        """Pass full buffers to the sink, or all of them."""
        for buffer in (self.transfers, self.entries, self.clearing, self.closed_holds):
            if len(buffer) >= (1 if is_last else self._chunk_rows):
                raw = buffer.take()
                balances_minor = self._post_entries(raw) if buffer is self.entries else None
                final = final_batch(buffer.kind, raw, list(self._currencies), balances_minor)
                self._sink(buffer.kind, final)

    def _post_entries(self, raw: pa.RecordBatch) -> Numbers:
        """Add a raw batch of entries to the balances, and return the balance after each."""
        balances = np.frombuffer(self._balances, np.int64)
        return _post(balances, raw["account_index"].to_numpy(), raw["amount"].to_numpy())

    def finish(self, sink: Sink) -> Snapshot:
        """Flush, pass the rows that later events may change to `sink`, and return the state."""
        self.flush(is_last=True)
        for account, balance in zip(self.accounts, self._balances, strict=True):
            account.balance = balance
        outboxes = {
            pair: (each.first_offset, each.pending()) for pair, each in self.outboxes.items()
        }
        pending = [
            structs.replace(row, status=TransferStatus.PENDING)
            for rows in (*self.started.values(), *(rows for _, rows in outboxes.values()))
            for row in rows
        ]
        currencies = list(self._currencies)
        for rows in (self.accounts, self.assets, list(self.holds.values()), pending):
            for chunk in self._chunks(rows):
                kind = type(chunk[0])
                sink(kind, final_batch(kind, batch_of_rows(kind, chunk), currencies))
        return Snapshot(
            currencies,
            self.assets,
            self.accounts,
            {partition: each.tolist() for partition, each in self.indexes_by_number.items()},
            self.holds,
            self.started,
            self.branches,
            outboxes,
        )

    def _chunks(self, rows: Sequence[Row]) -> Iterator[Sequence[Row]]:
        size = self._chunk_rows
        return (rows[start : start + size] for start in range(0, len(rows), size))


class _Buffer:
    """Rows of one table in order, added one by one or as raw batches."""

    def __init__(self, kind: type[Row]) -> None:
        self.kind = kind
        self.rows: list[Row] = []
        self._batches: list[pa.RecordBatch] = []
        self._batched_count = 0

    def __len__(self) -> int:
        return self._batched_count + len(self.rows)

    def add_batch(self, batch: pa.RecordBatch) -> None:
        """Add a raw batch after the rows so far."""
        self._transpose()
        self._batches.append(batch)
        self._batched_count += len(batch)

    def take(self) -> pa.RecordBatch:
        """Remove all rows, and return them as one raw batch."""
        self._transpose()
        batches, self._batches, self._batched_count = self._batches, [], 0
        return pa.concat_batches(batches)

    def _transpose(self) -> None:
        if self.rows:
            self._batches.append(batch_of_rows(self.kind, self.rows))
            self._batched_count += len(self.rows)
            self.rows.clear()


def _post(balances: Numbers, accounts: Numbers, amounts: Numbers) -> Numbers:
    """Add amounts to the balances of accounts, in order. Return the balance after each.

    Sorting by account turns running balances into one prefix sum, whose overflows cancel out.
    """
    keys = np.sort(accounts << 32 | np.arange(len(accounts)))
    grouped, order = keys >> 32, keys & 0xFFFF_FFFF
    sums = np.cumsum(amounts[order])
    ends = np.flatnonzero(np.diff(grouped, append=-1))
    before = np.concatenate(([0], sums[ends[:-1]]))
    sums += np.repeat(balances[grouped[ends]] - before, np.diff(ends, prepend=-1))
    balances[grouped[ends]] = sums[ends]
    after = np.empty_like(sums)
    after[order] = sums
    return after
