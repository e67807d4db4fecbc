"""Valid transfers of one request as columns, so that thousands can be handled at once."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

from contracts.coordination import Coordination
from contracts.messages.batches import Numbers, Texts, texts_in
from contracts.messages.commands import Caller, Transfer
from proxy.requests.schemas import TransferRequest

Strings = NDArray[Any]
"""An array of `str` objects."""


class Transfers(Struct, frozen=True):
    """Transfers of one caller. Each column has one entry for each of them, in order."""

    account_ids: Strings
    """The accounts that take part, each once. This is no column."""
    payers: Numbers
    """Places in `account_ids`."""
    payees: Numbers
    amounts_minor: Numbers
    currency_codes: Strings
    """The currencies of the transfers, each once. This is no column either."""
    currencies: Numbers
    """Places in `currency_codes`."""
    transaction_ids: Texts
    references: Strings | None
    """None if no transfer has one."""
    coordination: Coordination
    """The way of those between partitions."""
    caller: Caller | None

    def __len__(self) -> int:
        return len(self.payers)

    def names(self, places: Numbers) -> list[tuple[str, str]]:
        """Return payer and transaction id of some transfers."""
        payers = self.account_ids[self.payers[places]].tolist()
        return list(zip(payers, map(bytes.decode, self.transaction_ids[places]), strict=True))

    def command(self, place: int) -> Transfer:
        """Return one of the transfers."""
        return Transfer(
            from_account_id=self.account_ids[self.payers[place]],
            to_account_id=self.account_ids[self.payees[place]],
            amount_minor=int(self.amounts_minor[place]),
            currency=self.currency_codes[self.currencies[place]],
            transaction_id=self.transaction_ids[place].decode(),
            coordination=self.coordination,
            reference="" if self.references is None else self.references[place],
            caller=self.caller,
        )


def columns_of(
    transfers: Sequence[Transfer | TransferRequest],
    amounts_minor: Sequence[int],
    coordination: Coordination,
    caller: Caller | None,
) -> Transfers:
    """Return transfers of one caller as columns."""
    payers = [each.from_account_id for each in transfers]
    payees = [each.to_account_id for each in transfers]
    ids = [each.transaction_id for each in transfers]
    references = [each.reference for each in transfers]
    account_ids, legs = _encoded([*payers, *payees])
    currency_codes, currencies = _encoded([each.currency for each in transfers])
    return Transfers(
        account_ids=account_ids,
        payers=legs[: len(payers)],
        payees=legs[len(payers) :],
        amounts_minor=np.array(amounts_minor, np.int64),
        currency_codes=currency_codes,
        currencies=currencies,
        transaction_ids=texts_in("".join(ids).encode(), np.array([*map(len, ids)], np.int64)),
        references=np.array(references, object) if any(references) else None,
        coordination=coordination,
        caller=caller,
    )


def _encoded(texts: Sequence[str]) -> tuple[Strings, Numbers]:
    """Return the different texts, and for each text its place among them."""
    places: dict[str, int] = {}
    found = [places.setdefault(text, len(places)) for text in texts]
    return np.array(list(places), object), np.array(found, np.int64)
