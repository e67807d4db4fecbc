"""Commands: requests to change something, imperative. Amounts are minor units.

The types bound amounts and lengths. A command outside of these bounds does not decode, so the
rules about money never see one. Writers check the characters of ids when they read their queues.
"""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta

from contracts.coordination import Coordination
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    CALLER_LENGTH_MAX,
    ID_LENGTH_MAX,
    REFERENCE_LENGTH_MAX,
)
from contracts.messages.exact import Exact

Id = Annotated[str, Meta(min_length=1, max_length=ID_LENGTH_MAX)]
Currency = Annotated[str, Meta(min_length=3, max_length=3)]
Amount = Annotated[int, Meta(ge=1, le=AMOUNT_MINOR_MAX)]
Limit = Annotated[int, Meta(ge=0, le=AMOUNT_MINOR_MAX)]
Owner = Annotated[str, Meta(max_length=CALLER_LENGTH_MAX)]
Reference = Annotated[str, Meta(max_length=REFERENCE_LENGTH_MAX)]


class Caller(Exact, frozen=True):
    """The client that asked for a command, as a proxy has verified it."""

    name: Annotated[str, Meta(min_length=1, max_length=CALLER_LENGTH_MAX)]
    """Lasting name, which several API keys may share. For a token it is issuer and subject."""
    may_debit_any: bool
    """Whether it may debit the accounts of all owners, and those without an owner."""


class AccountStatus(IntEnum):
    """Whether an account pays and receives."""

    OPEN = 0
    FROZEN = 1
    """It receives money, but pays none."""
    CLOSED = 2
    """It neither pays nor receives. Its balance is 0."""


class _OfAccount(Exact, frozen=True):
    """The first field of commands about one account."""

    account_id: Id

    @property
    def routing_account_id(self) -> str:
        """The account whose partition decides this command."""
        return self.account_id


class OpenAccount(_OfAccount, frozen=True, tag=1):
    """Open an account in one currency. Its id is its idempotency key."""

    currency: Currency
    overdraft_limit_minor: Limit
    """Amount by which the posted balance may go below zero."""
    owner: Owner = ""
    """Name of the caller who may debit it; empty for none."""
    caller: Caller | None = None
    """None if the wallet runs without authentication."""


class Transfer(Exact, frozen=True, tag=2):
    """Move an amount. (from_account_id, transaction_id) names the transfer for ever."""

    from_account_id: Id
    to_account_id: Id
    amount_minor: Amount
    currency: Currency
    transaction_id: Id
    coordination: Coordination = Coordination.CHOREOGRAPHY
    """The way to use between partitions. A repeat may name another one and is still a repeat."""
    reference: Reference = ""
    """Text for both sides' statements."""
    caller: Caller | None = None
    """None if the wallet runs without authentication. Then every client may debit every account."""

    @property
    def routing_account_id(self) -> str:
        """The account whose partition decides this command: the payer."""
        return self.from_account_id


class CloseTimestamp(_OfAccount, frozen=True, tag=3):
    """Record the present time, so that no later event has an earlier one.

    Nothing else changes. The account may be any one of the partition.
    """


class ChangeAccount(_OfAccount, frozen=True, tag=4):
    """Give an account new terms. A late or repeated command changes nothing more.

    Terms that are None stay as they are.
    """

    known_sequence: int
    """Sequence of the account's opening or newest change, as the client knows it. The command is
    rejected if there was another change since."""
    owner: Owner | None
    overdraft_limit_minor: Limit | None
    status: AccountStatus | None
    caller: Caller | None = None
    """None if the wallet runs without authentication."""

    def applied_to(
        self, owner: str, overdraft_limit_minor: int, status: AccountStatus
    ) -> tuple[str, int, AccountStatus]:
        """Return the terms after this change, given those before it."""
        return (
            owner if self.owner is None else self.owner,
            overdraft_limit_minor
            if self.overdraft_limit_minor is None
            else self.overdraft_limit_minor,
            status if self.status is None else self.status,
        )


ClientCommand = OpenAccount | Transfer | ChangeAccount
"""Commands that clients ask for."""

Command = ClientCommand | CloseTimestamp
