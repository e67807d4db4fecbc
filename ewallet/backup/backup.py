"""Take a backup of a running wallet from its broker, without slowing the wallet down."""

from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from contracts.partitions import all_partitions, partition_name, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from ewallet.backup.cut import Cut, InconsistentJournalsError
from ewallet.backup.file import BackupWriter, End, Reached
from ewallet.backup.journal_reader import JournalReading, read_journals
from infra.broker.port import Broker
from infra.broker.verifier import Link
from infra.runtime.journal_check import checked_mark
from infra.runtime.process import FatalError


async def take_backup(
    broker: Broker, slots: SlotMap, sink: BackupWriter, data_dir: Path | None = None
) -> End:
    """Write all journals, and return the end record. Everything durable before the call is inside.

    The journals must reach the high-water marks in `data_dir`. Raise BrokenChainError, another
    BrokerError, or Unfit if the journals contradict each other or a mark.
    """
    numbers = all_partitions(slots.partition_count)
    marks = {partition: await checked_mark(broker, partition, data_dir) for partition in numbers}
    # Two rounds: the second sees all causes of what the first saw.
    before = {
        partition: await broker.last_sequence(journal_stream(partition)) for partition in numbers
    }
    cut = Cut()
    async with read_journals(broker, marks) as readings:
        for reading in readings:
            _check_not_shorter(reading, before[reading.partition])
        try:
            async for partition, link in merge(readings, cut):
                sink.add(partition, link.message.data)
        except InconsistentJournalsError as error:
            raise _contradicted(str(error)) from error
        for reading in readings:
            _check_reach(reading, before[reading.partition], cut)
    journals = {
        partition_name(each.partition): Reached.of(each.tip, each.frames) for each in readings
    }
    end = End(journals, cut.unfinished_count)
    sink.end(end)
    return end


async def merge(readings: Sequence[JournalReading], cut: Cut) -> AsyncIterator[tuple[int, Link]]:
    """Yield (partition, link) of every frame whose causes are all in the journals, after its causes.

    Afterwards each reading's head is the first frame that was left out, because a cause came later,
    or None. Raise Contradiction.
    """
    for reading in readings:
        await reading.advance()
    has_moved = True
    while has_moved:
        has_moved = False
        for reading in readings:
            while (link := reading.head) is not None and cut.missing(link.frame) is None:
                cut.add(link.frame)
                has_moved = True
                yield reading.partition, link
                await reading.advance()


def _check_not_shorter(reading: JournalReading, before: int) -> None:
    """Raise Unfit if a journal got shorter."""
    if reading.end < before:
        raise _contradicted(
            f"{partition_title(reading.partition)} reached stream sequence {before}, and a moment later"
            f" only {reading.end}"
        )


def _check_reach(reading: JournalReading, before: int, cut: Cut) -> None:
    """Raise Unfit if a frame was left out that was durable before the backup."""
    head = reading.head
    if head is not None and head.message.sequence <= before:
        raise _contradicted(
            f"{partition_title(reading.partition)}, stream sequence {head.message.sequence}:"
            f" {cut.missing(head.frame)}, and no journal holds that"
        )


def _contradicted(what: str) -> FatalError:
    return FatalError(
        f"The journals contradict each other. {what}. One of them lost stored frames, or a NATS"
        " server that is cut off answered with an old state. No backup was made. Look at the"
        " servers and try again; if it stays so, stop the wallet and keep a copy of its data."
    )
