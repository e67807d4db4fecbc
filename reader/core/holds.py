"""The open holds of one partition. Closed and rejected holds are rows of its history."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter

from reader.core.rows import Hold

_id = attrgetter("hold_id")


class OpenHolds:
    """Open holds by account id and hold id."""

    def __init__(self, holds: Iterable[Hold]) -> None:
        self._by_account: dict[str, list[Hold]] = {}
        """Sorted by id. An insertion moves at most ACCOUNT_HOLDS_MAX pointers."""
        self._count = 0
        for hold in holds:
            self.add(hold)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Hold]:
        return chain.from_iterable(self._by_account.values())

    def add(self, hold: Hold) -> None:
        """Add a hold that was placed."""
        holds = self._by_account.setdefault(hold.account_id, [])
        at = bisect_left(holds, hold.hold_id, key=_id)
        assert at == len(holds) or holds[at].hold_id != hold.hold_id, "a hold id is used once"
        holds.insert(at, hold)
        self._count += 1

    def pop(self, account_id: str, hold_id: str) -> Hold:
        """Remove and return a hold, which must be open."""
        holds = self._by_account[account_id]
        hold = holds.pop(bisect_left(holds, hold_id, key=_id))
        assert hold.hold_id == hold_id, "only an open hold is closed"
        if not holds:
            del self._by_account[account_id]
        self._count -= 1
        return hold

    def get(self, account_id: str, hold_id: str) -> Hold | None:
        """Return a hold if it is open."""
        holds = self._by_account.get(account_id, [])
        at = bisect_left(holds, hold_id, key=_id)
        return holds[at] if at < len(holds) and holds[at].hold_id == hold_id else None

    def after(self, account_id: str, hold_id: str, limit: int) -> list[Hold]:
        """Return an account's first `limit` holds after an id, in the order of their ids."""
        holds = self._by_account.get(account_id, [])
        at = bisect_right(holds, hold_id, key=_id)
        return holds[at : at + limit]
