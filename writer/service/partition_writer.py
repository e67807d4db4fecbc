"""The loop of one partition: stand by, lead while there is a mandate, stand by again.

Each standby makes a new machine from durable data.
"""

import asyncio
import logging
from typing import Final

from contracts.partitions import partition_title
from infra.broker.port import BrokerError, FatalBrokerError
from infra.storage.checked_file import CorruptFileError
from writer.service.leader import Leader
from writer.service.shared import PartitionContext
from writer.service.standby import Standby

_log = logging.getLogger(__name__)

_REBUILD_DELAY_S: Final = 0.5


class PartitionWriter:
    """Writes one partition's journal whenever this process leads the partition."""

    def __init__(self, context: PartitionContext) -> None:
        """Lead while the mandate is granted."""
        self.partition = context.partition
        self.snapshots = context.snapshots
        self._context = context
        self._leadership = context.leadership
        self._standby = Standby(context)
        self._leader: Leader | None = None
        """Set from the beginning of an epoch to its end."""
        self.is_leading = asyncio.Event()

    @property
    def leader(self) -> Leader | None:
        """The leader of the partition, None while this process does not lead."""
        return self._leader if self.is_leading.is_set() else None

    async def run(self) -> None:
        """Stand by, and write while there is a mandate, until cancelled.

        Raise Unfit or FatalBrokerError if the journal can't be trusted.
        """
        try:
            while True:
                await self._lead_or_recover()
        finally:
            self.snapshots.stop()

    async def _lead_or_recover(self) -> None:
        """Lead once. After a fault, leave the partition to others for a moment."""
        try:
            await self._lead_once()
        except FatalBrokerError:
            raise
        except (BrokerError, CorruptFileError) as fault:
            # As text: a kept log record would keep the fault, and with it the machine.
            _log.warning("%s: rebuilding after %s", partition_title(self.partition), repr(fault))
            self._leadership.resign()
        else:
            return
        finally:
            await self._stop_leading()
            self._leadership.give_back()
        await asyncio.sleep(_REBUILD_DELAY_S)  # noqa: TID251  # spares a broker in trouble

    async def _lead_once(self) -> None:
        """Stand by, and lead until the mandate ends."""
        machine, journal_sequence = await self._standby.until_leadership()
        if self._leadership.use():  # otherwise it ended while the journal's last frames were read
            leader = self._leader = Leader(self._context, machine, journal_sequence)
            if await leader.begin():
                self.is_leading.set()
                self._leadership.settled.set()
                await leader.run()

    async def _stop_leading(self) -> None:
        self.is_leading.clear()
        leader, self._leader = self._leader, None
        if leader is not None:
            await leader.end()
