"""Damage some of the writers' files during a run, and check all others."""

import shutil
from pathlib import Path
from random import Random

from contracts.slot_map import SlotMap
from infra.broker.memory.jetstream import Stream
from infra.storage.checked_file import CorruptFileError
from infra.storage.ids import by_name
from infra.storage.partition_store import PartitionStore
from simulation.audit.books import check
from simulation.audit.states import state_of
from writer.core.machine import Machine
from writer.core.snapshot import load_state


def damage(folder: Path, rng: Random) -> tuple[str, Path] | None:
    """Flip a bit of a file, cut it, or delete it. Return the kind of damage, None without files."""
    files = sorted(file for file in folder.glob("*/*") if file.stat().st_size)
    if not files:
        return None
    file, how = rng.choice(files), rng.choice(("flipped", "cut", "deleted"))
    content = bytearray(file.read_bytes())
    at = rng.randrange(len(content))
    if how == "deleted":
        file.unlink()
    elif how == "cut":
        file.write_bytes(content[:at])
    else:
        content[at] ^= 1 << rng.randrange(8)
        file.write_bytes(content)
    return how, file


def check_history(folder: Path, journal: Stream, partition: int, slots: SlotMap) -> None:
    """Check that a snapshot and its files of ids equal a replay up to their place.

    The folder may be in use, so a copy of it is read.
    """
    if not folder.exists():
        return
    copy = folder.with_name(f"{folder.name}-checked")
    shutil.copytree(folder, copy)
    restored = Machine(partition, slots)
    history = PartitionStore(copy)
    try:
        chunks = history.load()
        if chunks is None:
            return
        head = load_state(restored, chunks)
        replayed = Machine(partition, slots)
        for message in journal.messages[: head.stream_sequence]:
            replayed.replay(message.data)
        records = by_name(replayed.rules.outcomes.begin_writing())
        found = history.find(list(records))
    except CorruptFileError:
        return  # a fault did that
    check(
        state_of(restored) == state_of(replayed),
        f"partition {partition}: the snapshot at {restored.tip.sequence} is not what a replay gives",
    )
    check(
        found == records, f"partition {partition}: ids before {restored.tip.sequence} are missing"
    )
