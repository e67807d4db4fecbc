"""Per-caller quotas in a bounded table, so that no caller can fill it.

A caller may hold at most twice what stays free. Alone, it gets two thirds of the table. Each of n
busy callers settles at 2 / (2n + 1) of it, and 1 / (2n + 1) stays free for everyone else.
Source: Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches"
(1998).
"""

from collections import Counter
from collections.abc import Hashable


def has_room(caller_max: int, total: int, own: int, weight: int = 1) -> bool:
    """Return whether a caller that holds `own` may add `weight`, while all together hold `total`.

    `caller_max` is the weight that a single caller gets: two thirds of the table.
    """
    table_size = caller_max + caller_max // 2
    free_afterwards = table_size - total - weight
    return own + weight <= 2 * free_afterwards


class Occupancy:
    """Which caller holds each entry of a table. Callers go by name, and "" is an unknown one."""

    def __init__(self, caller_max: int) -> None:
        self._caller_max = caller_max
        self._entries: dict[Hashable, tuple[str, int]] = {}
        """The caller and the weight of each entry."""
        self._by_caller = Counter[str]()
        self.weight = 0
        """The total weight of all entries."""

    def has_room(self, caller: str, weight: int = 1) -> bool:
        """Return whether a caller may add an entry."""
        return has_room(self._caller_max, self.weight, self._by_caller[caller], weight)

    @property
    def is_full(self) -> bool:
        """Whether even a caller without entries may add none."""
        return not has_room(self._caller_max, self.weight, 0)

    @property
    def heaviest_caller(self) -> str:
        """The caller that holds most, and so is the first to run out of room."""
        return max(self._by_caller, key=self._by_caller.__getitem__, default="")

    def weight_of_others(self, caller: str) -> int:
        """Return what all other callers hold."""
        return self.weight - self._by_caller[caller]

    def caller_of(self, key: Hashable) -> str:
        """Return the caller that holds an entry."""
        caller, _ = self._entries[key]
        return caller

    def add(self, key: Hashable, caller: str, weight: int = 1) -> None:
        """Add an entry even if there is no room, or charge an existing one to another caller."""
        if key in self._entries:
            self.remove(key)
        self._entries[key] = caller, weight
        self._by_caller[caller] += weight
        self.weight += weight

    def try_add(self, key: Hashable, caller: str, weight: int = 1) -> bool:
        """Add an entry if its caller has room. Return whether the table has it now."""
        if key in self._entries:
            return True
        if not self.has_room(caller, weight):
            return False
        self.add(key, caller, weight)
        return True

    def remove(self, key: Hashable) -> None:
        """Remove an entry."""
        caller, weight = self._entries.pop(key)
        self.weight -= weight
        self._by_caller[caller] -= weight
        if not self._by_caller[caller]:
            del self._by_caller[caller]
