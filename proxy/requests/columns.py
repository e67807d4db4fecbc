"""A batch's valid transfers in columnar form, for vectorised processing."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.coordination import Coordination
from contracts.messages.batches import Texts, texts_in
from contracts.messages.commands import Caller, Transfer
from proxy.requests.schemas import TransferRequest

Strings = NDArray[Any]
"""An array of `str` objects."""


class Transfers(Struct, frozen=True):
    """One caller's transfers. Each column has one entry per transfer, in request order."""

    account_ids: Strings
    """Dictionary of the distinct account ids; not a column."""
    payers: Numbers
    """Indices into `account_ids`."""
    payees: Numbers
    amounts_minor: Numbers
    currency_codes: Strings
    """Dictionary of the distinct currencies; not a column."""
    currencies: Numbers
    """Indices into `currency_codes`."""
    transaction_ids: Texts
    memos: Strings | None
    """None if no transfer has one."""
    coordination: Coordination
    """The commit protocol for cross-partition transfers."""
    caller: Caller | None

    def __len__(self) -> int:
        return len(self.payers)

    @property
    def owner(self) -> str | None:
        """Owner of the accounts that the caller may read and debit; None if it may use all."""
        return None if self.caller is None or self.caller.may_debit_any else self.caller.name

    def keys_of(self, indices: Numbers) -> list[tuple[str, str]]:
        """Return the idempotency keys (payer, transaction id) of the given rows."""
        payers = self.account_ids[self.payers[indices]].tolist()
        return list(zip(payers, map(bytes.decode, self.transaction_ids[indices]), strict=True))

    def command(self, index: int) -> Transfer:
        """Return one row as a command."""
        return Transfer(
            from_account_id=self.account_ids[self.payers[index]],
            to_account_id=self.account_ids[self.payees[index]],
            amount_minor=int(self.amounts_minor[index]),
            currency=self.currency_codes[self.currencies[index]],
            transaction_id=self.transaction_ids[index].decode(),
            coordination=self.coordination,
            memo="" if self.memos is None else self.memos[index],
            caller=self.caller,
        )


def columns_of(
    transfers: Sequence[Transfer | TransferRequest],
    amounts_minor: Sequence[int],
    coordination: Coordination,
    caller: Caller | None,
    *,
    currencies: Sequence[str] | None = None,
    memos: Sequence[str] | None = None,
) -> Transfers:
    """Convert one caller's transfers to columns. Requests need `currencies` and `memos`."""
    payers = [transfer.from_account_id for transfer in transfers]
    payees = [transfer.to_account_id for transfer in transfers]
    ids = [transfer.transaction_id for transfer in transfers]
    if memos is None:
        memos = [transfer.memo for transfer in transfers if type(transfer) is Transfer]
        assert len(memos) == len(transfers)
    account_ids, legs = _dictionary_encode([*payers, *payees])
    currency_codes, indices = _dictionary_encode(
        currencies or [transfer.currency for transfer in transfers]
    )
    return Transfers(
        account_ids=account_ids,
        payers=legs[: len(payers)],
        payees=legs[len(payers) :],
        amounts_minor=np.array(amounts_minor, np.int64),
        currency_codes=currency_codes,
        currencies=indices,
        transaction_ids=texts_in("".join(ids).encode(), np.array([*map(len, ids)], np.int64)),
        memos=np.array(memos, object) if any(memos) else None,
        coordination=coordination,
        caller=caller,
    )


def _dictionary_encode(texts: Sequence[str]) -> tuple[Strings, Numbers]:
    """Dictionary-encode strings: return the distinct values, and each string's index."""
    indices: dict[str, int] = {}
    found = [indices.setdefault(text, len(indices)) for text in texts]
    return np.array(list(indices), object), np.array(found, np.int64)
