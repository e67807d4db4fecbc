"""Opening an account, and changing its owner, limits or status."""

from collections.abc import Iterable

from contracts.identifiers import IdempotencyKey
from contracts.limits import PARTITION_CURRENCIES_MAX
from contracts.messages.commands import ChangeAccount, OpenAccount
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    Event,
)
from contracts.rejections import Rejection
from writer.core.accounts.layer import AccountLayer
from writer.core.accounts.ownership import OwnerCount
from writer.core.rules import Awaits, Blocked


class AccountLifecycle:
    """The rules for one partition's openings and changes. The first failing check wins."""

    def __init__(self, layer: AccountLayer, owner_accounts_max: int) -> None:
        self._layer = layer
        self._accounts = layer.accounts
        self._owners = layer.owners
        self._owner_counts = OwnerCount(owner_accounts_max)

    def decide_opening(self, command: OpenAccount) -> Event:
        """See `Partition.decide`."""
        if not self._owners.is_here(command.account_id):
            return AccountOpenRejected(command.account_id, Rejection.WRONG_PARTITION)
        accounts = self._accounts
        number = accounts.numbers.get(command.account_id)
        wanted = (command.currency, command.overdraft_limit_minor, command.owner, command.limits)
        if number is None:
            currencies = accounts.currencies
            if len(currencies) >= PARTITION_CURRENCIES_MAX and command.currency not in currencies:
                return AccountOpenRejected(command.account_id, Rejection.TOO_MANY_ASSETS)
            if self._owner_counts.is_full(command.owner):
                return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_LIMIT_REACHED)
            return AccountOpened(command.account_id, *wanted)
        first = accounts.opening_settings(number)
        if wanted == (
            accounts.currency(number),
            first.overdraft_limit_minor,
            first.owner,
            first.limits,
        ):
            return AccountOpenDeduplicated(command.account_id, accounts.opened_sequence[number])
        return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_EXISTS)

    def decide_change(self, command: ChangeAccount) -> Event | Blocked | Awaits:
        """See `Partition.decide`."""
        account_id = command.account_id
        if not self._owners.is_here(account_id):
            return AccountChangeRejected(account_id, Rejection.WRONG_PARTITION)
        if not self._owners.may_debit(command.caller, account_id):
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_NOT_OWNED)
        number = self._accounts.numbers.get(account_id)
        if number is None:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_CHANGED)
        if blocked := self._layer.reservations.blocked(account_id):
            return blocked
        settings = self._accounts.settings(number)
        current = (settings.owner, settings.overdraft_limit_minor, settings.status)
        owner, limit_minor, status = wanted = command.applied_to(*current)
        limits = command.limits or settings.limits
        is_change = wanted != current or limits != settings.limits
        if is_change and command.known_sequence != settings.sequence:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_CHANGED)
        verdict = self._layer.checks.settings(number, limit_minor, status)
        if isinstance(verdict, Rejection):
            return AccountChangeRejected(account_id, verdict)
        return verdict or AccountChanged(account_id, owner, limit_minor, status, limits)

    # --- evolve ---

    def open(self, event: AccountOpened, sequence: int, at_ms: int) -> None:
        """Add an account."""
        self._accounts.open(event, sequence, at_ms)
        self._layer.reservations.add_accounts()
        self._owner_counts.add(event.owner, +1)

    def change(
        self, event: AccountChanged, sequence: int, in_flight: Iterable[IdempotencyKey]
    ) -> None:
        """Replace an account's settings. `in_flight` includes its unfinished payments' keys."""
        owner = self._accounts.current_owner(self._accounts.numbers[event.account_id])
        if owner != event.owner:
            self._owners.add(event.account_id, owner, sequence, in_flight)
            self._owner_counts.add(owner, -1)
            self._owner_counts.add(event.owner, +1)
            self._layer.holds.change_owner(event.account_id, owner, event.owner)
        self._accounts.change(event, sequence)

    def restore(self) -> None:
        """Derive what `open` does from the accounts of a snapshot."""
        self._layer.reservations.add_accounts()
        if self._owner_counts.limit:
            for number in range(len(self._accounts)):
                self._owner_counts.add(self._accounts.current_owner(number), +1)
