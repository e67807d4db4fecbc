"""Write a wallet's history to a backup file."""

from collections import Counter

from contracts.partitions import partition_name
from ewallet.backup.file import BackupWriter, End, JournalEnd
from ewallet.backup.history import History, Progress, no_progress
from ewallet.backup.outboxes import Outboxes


async def take_backup(
    history: History, sink: BackupWriter, progress: Progress = no_progress
) -> End:
    """Write all frames of a history to `sink`, and return the end record.

    Raise FatalError if the journals contradict each other, and the errors of `History.frames`.
    """
    counts = Counter[int]()
    outboxes = Outboxes()
    async for frame in history.frames(progress=progress):
        sink.add(frame.partition, frame.data)
        outboxes.add(frame.partition, frame.content)
        counts[frame.partition] += 1
    outboxes.check()
    tips = history.tips
    journals = {partition_name(each): JournalEnd.of(tips[each], counts[each]) for each in tips}
    end = End(journals, history.complete_ms)
    sink.end(end)
    return end
