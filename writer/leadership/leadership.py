"""The right to lead a partition, which `Election` grants and `PartitionWriter` uses.

Leading ── grant, withdraw ──▶ Mandate ◀── use, resign, give back ── PartitionWriter
"""

import asyncio
from collections.abc import Callable


class Leadership:
    """The right to lead one partition."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self.granted = asyncio.Event()
        self.on_withdrawn: Callable[[], None] | None = None
        """Tells the leader to stop. None while this process does not lead."""
        self.is_new = True
        """Whether this process reads the journal, or has just done so. Other writers are then
        preferred, for all partitions."""
        self.is_ready = False
        """Whether this process could lead the partition at once."""
        self.settled = asyncio.Event()
        """Set once this process leads the partition, or could while another does, or never will."""
        self.is_used = False
        """Whether this process may still have frames in flight as the leader."""
        self.epoch = 0
        """The epoch of this process's leader, 0 before it has begun."""
        self._changed = changed

    def grant(self) -> None:
        """Let this process lead from now on."""
        self.granted.set()
        self._changed()

    def withdraw(self) -> None:
        """Let this process stop leading as soon as its frame in flight is durable."""
        self.is_new = True
        self.granted.clear()
        if self.on_withdrawn is not None:
            self.on_withdrawn()

    def note(self, *, is_ready: bool, is_new: bool) -> None:
        """Set `is_ready` and `is_new`, and tell the other writers."""
        self.is_ready, self.is_new = is_ready, is_new
        self._changed()

    def use(self) -> bool:
        """Begin to act as the leader. Return False if the mandate was withdrawn."""
        self.is_used = self.granted.is_set()
        return self.is_used

    def give_back(self) -> None:
        """Note that no frame is in flight here, so another writer may lead."""
        if self.is_used:
            self.is_used, self.epoch = False, 0
            self.on_withdrawn = None
            self._changed()

    def reject(self) -> None:
        """Give the partition up for good, because this process can't lead it. Other writers may."""
        self.withdraw()
        self.is_new = False
        self.settled.set()
        self._changed()

    def resign(self) -> None:
        """Give the mandate up after a fault. A ready writer takes over.

        Without one, this writer leads again after it has read the journal.
        """
        self.withdraw()
        self._changed()
