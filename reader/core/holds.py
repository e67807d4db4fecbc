"""The open holds of one partition. Closed and rejected holds are rows of its history."""

from collections.abc import Iterable, Iterator
from heapq import nsmallest
from itertools import chain

from reader.core.rows import Hold


class OpenHolds:
    """Open holds by account id and hold id."""

    def __init__(self, holds: Iterable[Hold]) -> None:
        self._by_account: dict[str, dict[str, Hold]] = {}
        self._count = 0
        for hold in holds:
            self.add(hold)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Hold]:
        return chain.from_iterable(map(dict.values, self._by_account.values()))

    def add(self, hold: Hold) -> None:
        """Add a hold that was placed."""
        holds = self._by_account.setdefault(hold.account_id, {})
        assert hold.hold_id not in holds, "a hold id is used once"
        holds[hold.hold_id] = hold
        self._count += 1

    def pop(self, account_id: str, hold_id: str) -> Hold:
        """Remove and return a hold, which must be open."""
        holds = self._by_account[account_id]
        hold = holds.pop(hold_id)
        if not holds:
            del self._by_account[account_id]
        self._count -= 1
        return hold

    def get(self, account_id: str, hold_id: str) -> Hold | None:
        """Return a hold if it is open."""
        return self._by_account.get(account_id, {}).get(hold_id)

    def after(self, account_id: str, hold_id: str, limit: int) -> list[Hold]:
        """Return an account's first `limit` holds after an id, in the order of their ids.

        This scans the account's holds, of which there are at most ACCOUNT_HOLDS_MAX.
        """
        holds = self._by_account.get(account_id, {})
        return [holds[each] for each in nsmallest(limit, filter(hold_id.__lt__, holds))]
