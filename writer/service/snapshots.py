"""A party's snapshots and old transaction ids, which each writer keeps on its own disk.

`history.snapshotter` writes and restores them. Only a durable state is frozen, so a snapshot never
runs ahead of its journal. Leader and standby do it alike.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from broker.port import Broker, StoredMessage
from broker.witness import Witnessed
from contracts.limits import GROUP_COMMANDS_MAX
from contracts.parties import COORDINATOR, party_title
from history.ids import Names
from history.party import PartyHistory
from history.snapshotter import Snapshotter, restored
from runtime.journal_check import check_journal
from writer.core.machine import Machine
from writer.core.snapshot import Head, freeze, thaw

_log = logging.getLogger(__name__)

_FRAME_EVENTS: Final = 5
"""Cost of replaying a frame in addition to its events, in events."""
_LISTED: Final = 8
"""Transfers of a long list that are replayed in the time of one single event."""


class Snapshots:
    """The snapshots and old ids of one party."""

    def __init__(
        self,
        broker: Broker,
        party: int,
        history: PartyHistory,
        *,
        due_events: int,
        reading: asyncio.Lock,
    ) -> None:
        """Take a snapshot after `due_events`, or later if there are many accounts.

        `reading` is held while a party of the process reads its files.
        """
        self._broker = broker
        self._party = party
        self._name = party_title(party)
        self._history = history
        self._reading = reading
        self._snapshotter = Snapshotter(
            self._name, history, due_events=due_events, compaction=asyncio.Lock()
        )
        self._sequence = self._stream_sequence = 0
        """The journal's end when `_new_events` was counted."""
        self._new_events = 0
        """Cost of a replay after the newest snapshot, which may not be written yet."""
        self.restored_sequence = 0
        """Sequence of the snapshot on which the last recovery was based, 0 if none was used."""

    @property
    def written_sequence(self) -> int:
        """Sequence of the last snapshot that this process wrote."""
        return self._snapshotter.written_sequence

    # --- recovery ---

    async def restore(self, fresh: Callable[[], Machine]) -> tuple[Machine, StoredMessage | None]:
        """Restore the snapshot. If it can't be used, return a fresh machine.

        Return also the journal's last message that the machine includes, None for a fresh one.
        Raise JournalInDoubt if the journal lacks the snapshot's frame, because clients know of it.
        """
        await self._snapshotter.interrupt()
        machine, last = fresh(), None
        async with self._reading:
            thawed = partial(_thawed, machine)
            head = await asyncio.to_thread(restored, self._name, self._history, thawed)
        if head is None:
            machine = fresh()  # the first one may be restored in part
        else:
            stored = Witnessed(machine.tip.sequence, machine.tip.hash, head.stream_sequence)
            what = f"its history in {self._history.folder}"
            last = await check_journal(self._broker, self._party, stored, what)
            _log.info("%s: snapshot at sequence %s restored", self._name, machine.tip.sequence)
        self._sequence = self.restored_sequence = machine.tip.sequence
        self._stream_sequence, self._new_events = last.sequence if last else 0, 0
        return machine, last

    # --- ids ---

    def find(self, names: Names) -> dict[bytes, bytes]:
        """Return the records that the files hold of these names. Raise Damaged: then recover."""
        return self._history.find(names)

    # --- new snapshots ---

    def take_if_due(self, machine: Machine, stream_sequence: int) -> None:
        """Freeze the machine if a snapshot is due. All decisions must be durable.

        stream_sequence is the place of the last frame in the journal's stream. Raise Damaged if the
        files of old ids can't be used: then recover.
        """
        self._history.find(())  # otherwise a standby would notice damage only when it leads
        sequence = machine.tip.sequence
        events, frames = sequence - self._sequence, stream_sequence - self._stream_sequence
        self._sequence, self._stream_sequence = sequence, stream_sequence
        listed = max(events - GROUP_COMMANDS_MAX, 0)  # only a list has more
        self._new_events += events - listed + listed // _LISTED + _FRAME_EVENTS * frames
        accounts = 0 if self._party == COORDINATOR else len(machine.partition.accounts)
        snapshotter = self._snapshotter
        if snapshotter.is_due(self._new_events, accounts) and not snapshotter.is_writing:
            outcomes = machine.rules.outcomes
            records, chunks = outcomes.begin_writing(), freeze(machine, stream_sequence)
            snapshotter.write(sequence, outcomes, partial(self._history.store, records, chunks))
            self._new_events = 0

    def stop(self) -> None:
        """Write nothing more."""
        self._snapshotter.stop()


def _thawed(machine: Machine, chunks: Iterator[bytes]) -> Head:
    head = thaw(machine, chunks)
    machine.rules.check()
    return head
