"""The accounts of a subscription, and where each resumes after a lost connection."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from ewallet_client._values import checked_account_id, text_of
from ewallet_client.errors import RejectedError, UnavailableError, describe_problem
from ewallet_client.types import AccountUpdate

MESSAGE_ACCOUNTS_MAX: Final = 200
"""Accounts in one message, a limit of the API."""

AT_CAPACITY: Final = "too_many_subscriptions"
NOT_REACHED: Final = "sequence_not_reached"


class WatchedAccounts:
    """The accounts of a subscription, and the cursor of the latest update about each."""

    def __init__(self, account_ids: Iterable[str], cursors: Mapping[str, str]) -> None:
        """Resume accounts after their `cursors`. Raise RejectedError for a malformed id."""
        known = {text_of("account_id", each): cursor for each, cursor in cursors.items()}
        checked = [checked_account_id(each) for each in account_ids]
        self._cursors = {each: known.get(each) for each in checked}
        """Cursor of the latest update about each account. None: no history is wanted."""
        self._started: set[str] = set()
        """Accounts with an update on any connection."""
        self._unconfirmed: set[str] = set()
        """Accounts without an update on this connection."""

    @property
    def are_all_confirmed(self) -> bool:
        """Whether this connection has delivered an update about every account."""
        return not self._unconfirmed

    def subscribe_messages(self) -> Iterator[str]:
        """Yield the messages that subscribe to all accounts, each after its cursor."""
        self._unconfirmed = set(self._cursors)
        account_ids = list(self._cursors)
        for start in range(0, len(account_ids), MESSAGE_ACCOUNTS_MAX):
            some = account_ids[start : start + MESSAGE_ACCOUNTS_MAX]
            known = {each: last for each in some if (last := self._cursors[each]) is not None}
            message = {"op": "subscribe", "accounts": some, "from_cursor": known}
            yield msgspec.json.encode(message).decode()

    def receive(self, message: Any) -> AccountUpdate | None:
        """Return a message if it is an update.

        If the message is an error, raise UnavailableError if reconnecting may help, and otherwise
        RejectedError.
        """
        if message["type"] in {"state", "change"}:
            update: AccountUpdate = message
            account_id = update["account_id"]
            self._cursors[account_id] = update["cursor"]
            self._started.add(account_id)
            self._unconfirmed.discard(account_id)
            return update
        if message["type"] == "error":
            self._raise(message)
        return None

    def _raise(self, problem: Any) -> None:
        account_id = problem.get("account_id")
        if account_id is None:
            raise RejectedError(describe_problem(problem), problem=problem)
        text = f"{account_id} can't be watched: {describe_problem(problem)}"
        # This reader may lag behind the one that sent the latest update.
        is_lagging = problem["code"] == NOT_REACHED and account_id in self._started
        if is_lagging or problem["code"] == AT_CAPACITY:
            raise UnavailableError(text, problem=problem)
        del self._cursors[account_id]
        self._unconfirmed.discard(account_id)
        raise RejectedError(text, problem=problem)
