"""Columnar frames as Arrow columns, without a Python object per transfer."""

from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.messages.batches import TransferBatch
from contracts.messages.changes import Kind
from ewallet.export.rows import EntryRow, TransferRow, batch_of_columns


class BatchColumns:
    """Builds raw batches of `TransferRow` and `EntryRow` from some transfers of a batch."""

    def __init__(self, batch: TransferBatch, first_sequence: int, **shared: Any) -> None:
        """`shared` has the columns whose value is the same in all rows of both tables."""
        self.payers = np.frombuffer(batch.payers, "<u4")
        """Indexes into the batch's accounts."""
        self.payees = np.frombuffer(batch.payees, "<u4")
        self.amounts_minor = np.frombuffer(batch.amounts_minor, "<i8")
        self._first_sequence = first_sequence
        self._shared = shared
        self._account_ids = _split(batch.account_ids)
        offsets, text = bytes(4) + batch.id_ends, batch.transaction_ids.encode()
        self._transaction_ids = pa.StringArray.from_buffers(
            batch.count, pa.py_buffer(offsets), pa.py_buffer(text)
        )
        self._transaction_ids.validate(full=True)
        self._memos = pa.array(batch.memos, pa.string()) if batch.memos else None

    def transfers(self, rows: Numbers, **columns: Any) -> pa.RecordBatch:
        """Return the transfers at these indexes. `columns` has their outcomes."""
        return batch_of_columns(
            TransferRow,
            len(rows),
            from_account_id=self._account_ids.take(self.payers[rows]),
            to_account_id=self._account_ids.take(self.payees[rows]),
            amount=self.amounts_minor[rows],
            **self._common(rows),
            **columns,
        )

    def entries(self, posted_minor: Numbers, accounts: NDArray[np.integer]) -> pa.RecordBatch:
        """Return the entries for what each transfer posts here, in order.

        `posted_minor` has a row per transfer: what it posts to its payer and to its payee, or 0.
        `accounts` has the index in the tables' state of each account of the batch.
        """
        posted = np.flatnonzero(posted_minor)
        sides = np.column_stack((self.payers, self.payees)).ravel()
        own = sides[posted]
        return batch_of_columns(
            EntryRow,
            len(posted),
            account_id=self._account_ids.take(own),
            amount=posted_minor.ravel()[posted],
            account_index=accounts[own],
            counterparty_id=self._account_ids.take(sides[posted ^ 1]),
            kind=Kind.TRANSFER,
            **self._common(posted >> 1),
        )

    def _common(self, rows: Numbers) -> dict[str, Any]:
        return {
            "transaction_id": self._transaction_ids.take(rows),
            "memo": "" if self._memos is None else self._memos.take(rows),
            "sequence": self._first_sequence + rows,
            "force": False,
            **self._shared,
        }


def _split(account_ids: str) -> pa.Array:
    """Split ASCII text at its spaces."""
    text = account_ids.encode()
    ends = np.flatnonzero(np.frombuffer(text + b" ", np.uint8) == ord(" "))
    offsets = np.concatenate(([0], ends - np.arange(len(ends)))).astype(np.int32)
    return pa.StringArray.from_buffers(
        len(ends), pa.py_buffer(offsets), pa.py_buffer(text.translate(None, b" "))
    )
