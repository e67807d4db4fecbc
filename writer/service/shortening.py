"""Moves the old part of each journal from NATS to the archive.

    NATS has too much ─▶ read the oldest part ─▶ store it in both folders ─▶ delete it in NATS

Only the leader of a party does this. It may die at any moment: the next leader reads the same part,
and finds it stored. NATS keeps the last message of the part, so the next part begins after it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, MutableMapping
from typing import Final

from broker.archive import PART_BYTES, Archive
from broker.port import Broker, BrokerFault, BrokerUnfit, Extent, StoredMessage
from broker.verifier import BrokenChainError, ChainVerifier
from contracts.chain import MadeByAnotherVersion, genesis, tip_after
from contracts.parties import party_title
from contracts.subjects import journal_stream
from history.checked_file import Damaged

_log = logging.getLogger(__name__)

_PAUSE_S: Final = 10.0
"""Pause while there is nothing to move, or after a fault. Each try reads and writes some MB, so a
full disk must not cause many."""
_PART_BYTES_MAX: Final = 5 * PART_BYTES
"""Only messages that don't count can make a part this large, and deposed writers leave few."""

_DAY_NS: Final = 86_400 * 10**9

_MINUTE_S: Final = 60


class Shortening:
    """Keeps the journals short that this process leads."""

    def __init__(self, broker: Broker, archive: Archive, faults: MutableMapping[str, str]) -> None:
        """Keep a sentence in `faults` for each journal that can't be shortened."""
        self._broker = broker
        self._archive = archive
        self._faults = faults
        self._journals = dict[int, str]()
        """The parties that were led here, with their journals' names in the archive."""

    async def run(self, led: Callable[[], Iterable[int]]) -> None:
        """Shorten the journals of the led parties, one after the other, until cancelled."""
        while True:
            await self._broker.connected()
            if not any([await self.shorten_if_due(party) for party in led()]):
                await asyncio.sleep(_PAUSE_S)  # noqa: TID251  # nothing tells how long journals are

    async def check(self, now_ms: Callable[[], int]) -> None:
        """Check some archived parts each minute, until cancelled. See `Archive.check`."""
        while True:
            await asyncio.sleep(_MINUTE_S)  # noqa: TID251  # disks don't tell that they rot
            minute = now_ms() // (1_000 * _MINUTE_S)
            for party, journal in sorted(self._journals.items()):
                try:
                    await self._check(party, journal, minute)
                except (BrokerUnfit, MadeByAnotherVersion) as loss:
                    _log.error("%s", loss)
                    self._faults[str(loss)] = str(loss)  # until this process ends
                except BrokerFault as fault:
                    _log.warning("%s is not compared with NATS this time: %s", journal, fault)

    async def _check(self, party: int, journal: str, minute: int) -> None:
        newest = await asyncio.to_thread(self._archive.check, journal, minute)
        if newest is not None:
            in_nats = await self._broker.stored_message(journal_stream(party), newest.sequence)
            if in_nats not in (None, newest):
                evidence = f"message {newest.sequence} differs between the archive and NATS"
                raise BrokenChainError(party, tip_after(newest.data).sequence, evidence)

    async def shorten_if_due(self, party: int) -> bool:
        """Move a journal's oldest part if NATS has too much, and return whether that was done.

        After a fault NATS keeps that part, and the wallet still works.
        """
        stream = journal_stream(party)
        try:
            extent = await self._broker.extent(stream)
            self._journals[party] = extent.archived_as
            is_due = self._is_due(extent)
            if is_due:
                await self._shorten(party, stream, extent)
        except (BrokerFault, Damaged) as fault:
            sentence = f"NATS keeps the old part of {stream}: {str(fault).removesuffix('.')}."
            if self._faults.get(stream) != sentence:
                _log.warning("%s: %s", party_title(party), sentence)
            self._faults[stream] = sentence
            return False
        self._faults.pop(stream, None)
        return is_due

    def _is_due(self, extent: Extent) -> bool:
        if not extent.may_shorten:
            raise BrokerUnfit(
                "the wallet was made without EWALLET_ARCHIVE, so its journals are kept whole for"
                " ever. Unset it, or restore a backup with it"
            )
        archive = self._archive
        if archive.keep_days and extent.covers_ns < archive.keep_days * _DAY_NS:
            return False
        return extent.byte_count > archive.keep_bytes + archive.part_bytes

    async def _shorten(self, party: int, stream: str, extent: Extent) -> None:
        """Move the oldest part to the archive. Raise BrokerFault or Damaged."""
        archive, before = self._archive, None
        if extent.first > 1:
            # After the death of NATS the stream may begin in the middle of an archived part.
            archived = await asyncio.to_thread(archive.messages, extent.archived_as, extent.first)
            if not archived:
                raise BrokerUnfit(
                    f"the archive lacks message {extent.first}, with which NATS begins. Mount the"
                    " disks of EWALLET_ARCHIVE"
                )
            before = archived[-1]
        part = await self._next_part(party, stream, before, extent.last)
        for folder in archive.folders:
            try:
                await asyncio.to_thread(archive.store, folder, extent.archived_as, part)
            except OSError as fault:
                raise BrokerFault(
                    f"{folder} can't be used ({fault.strerror}). Mount its disk, or make room there"
                ) from fault
        await self._broker.shorten(stream, part[-1].sequence)
        _log.info("%s: its journal is archived up to %s", party_title(party), part[-1].sequence)

    async def _next_part(
        self, party: int, stream: str, before: StoredMessage | None, end: int
    ) -> list[StoredMessage]:
        """Return the messages after `before` that fill a part. The last one is a frame that counts.

        `end` is the journal's last stream sequence. Raise BrokerUnfit if the hash chain is broken.
        """
        tip = genesis(party) if before is None else tip_after(before.data)
        chain, part_bytes = ChainVerifier(party, tip, end=end), self._archive.part_bytes
        part, sizes = list[StoredMessage](), [0]  # sizes[n]: bytes of the first n messages
        following = await self._broker.follow(stream, after=before)
        try:
            async for messages in following:
                for message in messages:
                    part.append(message)
                    sizes.append(sizes[-1] + len(message.data))
                    for link in chain.verify(message):
                        count = link.message.sequence - part[0].sequence + 1
                        if sizes[count] >= part_bytes and count > 1:
                            return part[:count]
                    if sizes[-1] > _PART_BYTES_MAX:
                        raise BrokenChainError(party, chain.tip.sequence, "nothing continues it")
                    await asyncio.sleep(0)  # noqa: TID251  # parties that are led here go first
        finally:
            await following.close()
        raise BrokerFault("it is no longer followed")
