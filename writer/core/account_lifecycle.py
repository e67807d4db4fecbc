"""Opening an account, and changing its owner, limits, status or metadata.

Writers keep no account's memo. To recognise duplicates, each event that sets one leaves a record
with its fingerprint in the idempotency store.
"""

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
        self._outcomes = layer.outcomes
        self._owner_counts = OwnerCount(owner_accounts_max)

    def opening_keys(self, command: OpenAccount) -> list[bytes]:
        """See `Partition.keys`. The opening of a new account looks nothing up."""
        if command.account_id not in self._accounts.numbers:
            return []
        return [self._outcomes.account_memo_fingerprint(command.account_id, 0)]

    def change_keys(self, command: ChangeAccount) -> list[bytes]:
        """See `Partition.keys`."""
        if command.memo is None:
            return []
        return [self._outcomes.account_memo_fingerprint(command.account_id, command.known_sequence)]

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
            return AccountOpened(command.account_id, *wanted, command.memo)
        first = accounts.opening_settings(number)
        if wanted == (
            accounts.currency(number),
            first.overdraft_limit_minor,
            first.owner,
            first.limits,
        ) and self._repeats_memo(command):
            return AccountOpenDeduplicated(command.account_id, accounts.opened_sequence[number])
        return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_EXISTS)

    def _repeats_memo(self, command: OpenAccount) -> bool:
        first = self._outcomes.get_unless_new(*self.opening_keys(command))
        if first is None:
            return not command.memo
        return first.content == self._outcomes.content_of(command.memo)

    def _new_memo(self, command: ChangeAccount) -> str | None:
        """Return the memo that a change sets; None if it has none, or a copy of it has set it."""
        if command.memo is None:
            return None
        first = self._outcomes.get(*self.change_keys(command))
        is_set = first is not None and first.content == self._outcomes.content_of(command.memo)
        return None if is_set else command.memo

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
        memo = self._new_memo(command)
        is_change = wanted != current or limits != settings.limits or memo is not None
        if is_change and command.known_sequence != settings.sequence:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_CHANGED)
        verdict = self._layer.checks.settings(number, limit_minor, status)
        if isinstance(verdict, Rejection):
            return AccountChangeRejected(account_id, verdict)
        return verdict or AccountChanged(account_id, owner, limit_minor, status, limits, memo)

    # --- evolve ---

    def open(self, event: AccountOpened, sequence: int, at_ms: int) -> None:
        """Add an account."""
        self._accounts.open(event, sequence, at_ms)
        self._layer.reservations.add_accounts()
        self._owner_counts.add(event.owner, +1)
        if event.memo:
            self._record_memo(event.account_id, 0, event.memo, sequence)

    def change(
        self, event: AccountChanged, sequence: int, in_flight: Iterable[IdempotencyKey]
    ) -> None:
        """Replace an account's settings. `in_flight` includes its unfinished payments' keys."""
        before = self._accounts.settings(self._accounts.numbers[event.account_id])
        if event.memo is not None:
            self._record_memo(event.account_id, before.sequence, event.memo, sequence)
        owner = before.owner
        if owner != event.owner:
            self._owners.add(event.account_id, owner, sequence, in_flight)
            self._owner_counts.add(owner, -1)
            self._owner_counts.add(event.owner, +1)
            self._layer.holds.change_owner(event.account_id, owner, event.owner)
        self._accounts.change(event, sequence)

    def _record_memo(self, account_id: str, after_sequence: int, memo: str, sequence: int) -> None:
        fingerprint = self._outcomes.account_memo_fingerprint(account_id, after_sequence)
        self._outcomes.put(fingerprint, sequence, self._outcomes.content_of(memo), None)

    def restore(self) -> None:
        """Rebuild what `open` derives from the accounts, after a snapshot or a split."""
        self._layer.reservations.add_accounts()
        if self._owner_counts.limit:
            for number in self._accounts.numbers.values():
                self._owner_counts.add(self._accounts.current_owner(number), +1)
