"""Finds what a request needs of journal format 12, which waits for the upgrade from 2.1.

A proxy of 2.1 would route an id with `@` to another partition, and a writer of 2.1 would drop the
whole frame that has such an id, a draw or a longer transaction.
"""

from collections.abc import Iterable
from typing import Final

from contracts.messages.commands import Command, Draw, Refund, Transaction, Transfer

ID_WITH_AT: Final = "An account id with @"
_TRANSFERS_MAX_IN_FORMAT_11: Final = 16


def new_feature_of(command: Command) -> str | None:
    """Return the name of a feature of format 12 that a command uses, or None."""
    if isinstance(command, Transaction):
        if isinstance(command.terms, Draw):
            return "draw_from"
        if len(command.transfers) > _TRANSFERS_MAX_IN_FORMAT_11:
            return f"A transaction of more than {_TRANSFERS_MAX_IN_FORMAT_11} transfers"
    return ID_WITH_AT if any("@" in each for each in _account_ids(command)) else None


def _account_ids(command: Command) -> Iterable[str]:
    yield command.routing_account_id
    if isinstance(command, Transfer):
        yield command.to_account_id
    elif isinstance(command, Transaction):
        for transfer in command.transfers:
            yield from (transfer.from_account_id, transfer.to_account_id)
        if isinstance(command.terms, Refund):
            yield command.terms.from_account_id
