"""Opening an account, and changing its owner, limits, status or metadata.

Writers keep no account's memo. To recognise duplicates, each event that sets one leaves a record
with its fingerprint in the idempotency store.
"""

from collections.abc import Iterable
from typing import Final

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

_BEFORE_OPENING: Final = 0
"""A memo's record is stored under the sequence of the settings that its event replaced. An opening
replaces none, and uses this instead.
"""


class AccountLifecycle:
    """The rules for one partition's openings and changes. The first failing check wins."""

    def __init__(self, layer: AccountLayer, owner_accounts_max: int) -> None:
        self._layer = layer
        self._accounts = layer.accounts
        self._owners = layer.owners
        self._outcomes = layer.outcomes
        self._owner_counts = OwnerCount(owner_accounts_max)

    def opening_keys(self, command: OpenAccount) -> list[bytes]:
        """Return the keys that `decide_opening` may look up: none for a new account."""
        if command.account_id not in self._accounts.numbers:
            return []
        return [self._outcomes.account_memo_fingerprint(command.account_id, _BEFORE_OPENING)]

    def change_keys(self, command: ChangeAccount) -> list[bytes]:
        """Return the keys that `decide_change` may look up."""
        if command.memo is None:
            return []
        return [self._outcomes.account_memo_fingerprint(command.account_id, command.known_sequence)]

    def decide_opening(self, command: OpenAccount) -> Event:
        """Decide a request to open an account."""
        account_id = command.account_id
        if not self._owners.is_here(account_id):
            return AccountOpenRejected(account_id, Rejection.WRONG_PARTITION)
        number = self._accounts.numbers.get(account_id)
        if number is not None:
            if self._repeats_opening(command, number):
                return AccountOpenDeduplicated(account_id, self._accounts.opened_sequence[number])
            return AccountOpenRejected(account_id, Rejection.ACCOUNT_EXISTS)
        currencies = self._accounts.currencies
        if len(currencies) >= PARTITION_CURRENCIES_MAX and command.currency not in currencies:
            return AccountOpenRejected(account_id, Rejection.TOO_MANY_ASSETS)
        if self._owner_counts.is_full(command.owner):
            return AccountOpenRejected(account_id, Rejection.ACCOUNT_LIMIT_REACHED)
        return AccountOpened(
            account_id,
            command.currency,
            command.overdraft_limit_minor,
            command.owner,
            command.limits,
            command.memo,
        )

    def _repeats_opening(self, command: OpenAccount, number: int) -> bool:
        """Return whether a request is a duplicate of the one that opened an account."""
        opened = self._accounts.opening_settings(number)
        return (
            command.currency == self._accounts.currency(number)
            and command.overdraft_limit_minor == opened.overdraft_limit_minor
            and command.owner == opened.owner
            and command.limits == opened.limits
            and self._repeats_memo(command)
        )

    def _repeats_memo(self, command: OpenAccount) -> bool:
        (key,) = self.opening_keys(command)
        record = self._outcomes.get_unless_new(key)
        if record is None:  # the account was opened without a memo
            return not command.memo
        return record.content == self._outcomes.content_of_fields(command.memo)

    def _new_memo(self, command: ChangeAccount) -> str | None:
        """Return the memo that a change sets; None if it has none, or an earlier copy set it."""
        if command.memo is None:
            return None
        (key,) = self.change_keys(command)
        record = self._outcomes.get(key)
        if record is not None and record.content == self._outcomes.content_of_fields(command.memo):
            return None
        return command.memo

    def decide_change(self, command: ChangeAccount) -> Event | Blocked | Awaits:
        """Decide a request to change an account's settings or its memo."""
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
        wanted = command.applied_to(*current)
        owner, overdraft_limit_minor, status = wanted
        limits = command.limits or settings.limits
        memo = self._new_memo(command)
        is_change = wanted != current or limits != settings.limits or memo is not None
        # Optimistic concurrency: a change must be based on the current settings. A request that
        # changes nothing, such as the duplicate of a change, passes even if they are newer.
        if is_change and command.known_sequence != settings.sequence:
            return AccountChangeRejected(account_id, Rejection.ACCOUNT_CHANGED)

        verdict = self._layer.checks.settings(number, overdraft_limit_minor, status)
        if isinstance(verdict, Rejection):
            return AccountChangeRejected(account_id, verdict)
        if verdict is not None:
            return verdict  # the change waits for an overdue hold to end
        return AccountChanged(account_id, owner, overdraft_limit_minor, status, limits, memo)

    # --- evolve ---

    def open(self, event: AccountOpened, sequence: int, at_ms: int) -> None:
        """Add an account."""
        self._accounts.open(event, sequence, at_ms)
        self._layer.reservations.add_accounts()
        self._owner_counts.add(event.owner, +1)
        if event.memo:
            self._record_memo(event.account_id, _BEFORE_OPENING, event.memo, sequence)

    def change(
        self, event: AccountChanged, sequence: int, in_flight: Iterable[IdempotencyKey]
    ) -> None:
        """Replace an account's settings. `in_flight` includes its unfinished payments' keys."""
        before = self._accounts.settings(self._accounts.numbers[event.account_id])
        if event.memo is not None:
            self._record_memo(event.account_id, before.sequence, event.memo, sequence)
        if before.owner != event.owner:
            self._owners.record_owner_change(event.account_id, before.owner, sequence, in_flight)
            self._owner_counts.add(before.owner, -1)
            self._owner_counts.add(event.owner, +1)
            self._layer.holds.change_owner(event.account_id, before.owner, event.owner)
        self._accounts.change(event, sequence)

    def _record_memo(self, account_id: str, after_sequence: int, memo: str, sequence: int) -> None:
        fingerprint = self._outcomes.account_memo_fingerprint(account_id, after_sequence)
        self._outcomes.put(fingerprint, sequence, self._outcomes.content_of_fields(memo), None)

    def restore(self) -> None:
        """Rebuild what `open` derives from the accounts, after a snapshot or a split."""
        self._layer.reservations.add_accounts()
        if self._owner_counts.limit:
            for number in self._accounts.numbers.values():
                self._owner_counts.add(self._accounts.current_owner(number), +1)
