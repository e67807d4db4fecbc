"""Take an online backup from the broker, without blocking the wallet."""

from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from contracts.partitions import all_partitions, partition_name, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from ewallet.backup.cut import Cut, InconsistentJournalsError
from ewallet.backup.file import BackupWriter, End, JournalEnd
from ewallet.backup.journal_reader import JournalReader, read_journals
from infra.broker.port import Broker
from infra.broker.verifier import Link
from infra.runtime.journal_check import checked_mark
from infra.runtime.process import FatalError


async def take_backup(
    broker: Broker, slots: SlotMap, sink: BackupWriter, data_dir: Path | None = None
) -> End:
    """Write a consistent cut of all journals to `sink`, and return the end record.

    The backup includes everything that was durable before the call. Raise FatalError if the
    journals contradict each other or the high-water marks in `data_dir`, and BrokenChainError or
    another BrokerError if they cannot be read.
    """
    partitions = all_partitions(slots.partition_count)
    marks = {partition: await checked_mark(broker, partition, data_dir) for partition in partitions}
    # Two rounds: the second sees all causes of what the first saw.
    before = {
        partition: await broker.last_sequence(journal_stream(partition)) for partition in partitions
    }
    cut = Cut()
    async with read_journals(broker, marks) as readers:
        for reader in readers:
            _check_not_shorter(reader, before[reader.partition])
        try:
            async for partition, link in merge(readers, cut):
                sink.add(partition, link.message.data)
        except InconsistentJournalsError as error:
            raise _inconsistency_error(str(error)) from error
        for reader in readers:
            _check_reach(reader, before[reader.partition], cut)
    journals = {
        partition_name(each.partition): JournalEnd.of(each.tip, each.frames) for each in readers
    }
    end = End(journals, cut.unfinished_count)
    sink.end(end)
    return end


async def merge(readers: Sequence[JournalReader], cut: Cut) -> AsyncIterator[tuple[int, Link]]:
    """Yield (partition, link) in causal order for each frame whose causes are in the journals.

    Afterwards each reader's head is the first frame that was excluded because a cause was written
    too late, or None. Raise InconsistentJournalsError.
    """
    for reader in readers:
        await reader.advance()
    has_moved = True
    while has_moved:
        has_moved = False
        for reader in readers:
            partition = reader.partition
            while (link := reader.head) is not None and cut.missing(partition, link.frame) is None:
                cut.add(partition, link.frame)
                has_moved = True
                yield partition, link
                await reader.advance()


def _check_not_shorter(reader: JournalReader, before: int) -> None:
    """Raise FatalError if a journal shrank between the two rounds."""
    if reader.end < before:
        raise _inconsistency_error(
            f"{partition_title(reader.partition)} reached stream sequence {before},"
            f" and a moment later only {reader.end}"
        )


def _check_reach(reader: JournalReader, before: int, cut: Cut) -> None:
    """Raise FatalError if the cut excludes a frame that was durable before the backup began."""
    head = reader.head
    if head is not None and head.message.sequence <= before:
        raise _inconsistency_error(
            f"{partition_title(reader.partition)}, stream sequence {head.message.sequence}:"
            f" {cut.missing(reader.partition, head.frame)}, and no journal holds that"
        )


def _inconsistency_error(what: str) -> FatalError:
    return FatalError(
        f"The journals contradict each other. {what}. One of them lost stored frames, or a NATS"
        " server that is cut off responded with stale state. No backup was made. Check the"
        " servers and retry; if the error persists, stop the wallet and keep a copy of its data."
    )
