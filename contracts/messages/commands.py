"""Commands: requests to change state, named in the imperative. Amounts are in minor units.

The types limit amounts and lengths. A command outside these limits fails to decode, so the business
rules never see it. Writers validate the characters of ids when they read their queues.
"""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta

from contracts.coordination import Coordination
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    ASSET_CODE_LENGTH_MAX,
    ASSET_DECIMALS_MAX,
    CALLER_LENGTH_MAX,
    ID_LENGTH_MAX,
    REFERENCE_LENGTH_MAX,
)
from contracts.messages.strict import StrictStruct

Id = Annotated[str, Meta(min_length=1, max_length=ID_LENGTH_MAX)]
Currency = Annotated[str, Meta(min_length=3, max_length=ASSET_CODE_LENGTH_MAX + 2)]
"""An ISO 4217 code, or a custom asset's code with its decimals: see `contracts.money`."""
Amount = Annotated[int, Meta(ge=1, le=AMOUNT_MINOR_MAX)]
Limit = Annotated[int, Meta(ge=0, le=AMOUNT_MINOR_MAX)]
Owner = Annotated[str, Meta(max_length=CALLER_LENGTH_MAX)]
Reference = Annotated[str, Meta(max_length=REFERENCE_LENGTH_MAX)]
Timestamp = Annotated[int, Meta(ge=0, le=2**47)]
"""Unix ms."""


class Caller(StrictStruct, frozen=True):
    """The client that issued a command, as authenticated by a proxy."""

    name: Annotated[str, Meta(min_length=1, max_length=CALLER_LENGTH_MAX)]
    """Stable name, which several API keys may share. For a token, its issuer and subject."""
    may_debit_any: bool
    """Whether it may debit the accounts of all owners, and those without an owner."""


class AccountStatus(IntEnum):
    """Whether an account can pay and receive."""

    OPEN = 0
    FROZEN = 1
    """It can receive but not pay."""
    CLOSED = 2
    """It can neither pay nor receive, and its balance is 0."""


class _OfAccount(StrictStruct, frozen=True):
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


class Transfer(StrictStruct, frozen=True, tag=2):
    """Move an amount. (from_account_id, transaction_id) is its permanent idempotency key."""

    from_account_id: Id
    to_account_id: Id
    amount_minor: Amount
    currency: Currency
    transaction_id: Id
    coordination: Coordination = Coordination.CHOREOGRAPHY
    """Commit protocol across partitions. A retry that names another one is still a duplicate."""
    reference: Reference = ""
    """Free text for the payer's and the payee's statements."""
    caller: Caller | None = None
    """None if the wallet runs without authentication. Then every client may debit every account."""

    @property
    def routing_account_id(self) -> str:
        """The account whose partition decides this command: the payer."""
        return self.from_account_id


class CloseTimestamp(_OfAccount, frozen=True, tag=3):
    """Advance the closed timestamp: record the current time, so no later event can precede it.

    Nothing else changes. Any account id of the partition serves for routing.
    """

    earliest_ms: Timestamp = 0
    """The event is dated no earlier, unless the writer's clock is CLOSE_AHEAD_MS_MAX behind."""


class ChangeAccount(_OfAccount, frozen=True, tag=4):
    """Change an account's settings. A late or duplicate command has no further effect.

    Settings that are None are left unchanged.
    """

    known_sequence: int
    """Sequence of the account's opening or latest change, as last seen by the client. The command
    is rejected if the account has changed since (optimistic concurrency control).
    """
    owner: Owner | None
    overdraft_limit_minor: Limit | None
    status: AccountStatus | None
    caller: Caller | None = None
    """None if the wallet runs without authentication."""

    def applied_to(
        self, owner: str, overdraft_limit_minor: int, status: AccountStatus
    ) -> tuple[str, int, AccountStatus]:
        """Return the settings after this change, given those before it."""
        return (
            owner if self.owner is None else self.owner,
            overdraft_limit_minor
            if self.overdraft_limit_minor is None
            else self.overdraft_limit_minor,
            status if self.status is None else self.status,
        )


class DefineAsset(StrictStruct, frozen=True, tag=20):
    """Define a custom asset, permanently. Its code is its idempotency key."""

    code: Annotated[str, Meta(max_length=ASSET_CODE_LENGTH_MAX)]
    decimals: Annotated[int, Meta(ge=0, le=ASSET_DECIMALS_MAX)]
    caller: Caller | None = None
    """None if the wallet runs without authentication."""

    @property
    def routing_account_id(self) -> str:
        """An id in hash slot 0, and so in `contracts.assets.ASSET_PARTITION`."""
        return ""


ClientCommand = DefineAsset | OpenAccount | Transfer | ChangeAccount
"""Commands that clients can issue."""

Command = ClientCommand | CloseTimestamp
