"""Corrupts storage files during a run, and verifies the intact ones afterwards."""

import shutil
from collections.abc import Collection, Sequence
from pathlib import Path
from random import Random

from contracts.slot_map import SlotMap
from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import PartitionStore, read_snapshot
from infra.storage.sorted_runs import by_fingerprint
from simulation.audit.books import check
from simulation.broker.jetstream import Stream
from simulation.checks.states import replay, state_of
from writer.core.machine import Machine
from writer.core.snapshot import load_state


def damage(
    folder: Path,
    rng: Random,
    kinds: Sequence[str] = ("flipped", "truncated", "deleted"),
    exclude: Collection[Path] = (),
) -> tuple[str, Path] | None:
    """Flip a bit in, truncate or delete a random file. Return how and which; None if no files."""
    candidates = set(folder.glob("*/*")).difference(exclude)
    files = sorted(file for file in candidates if file.is_file() and file.stat().st_size)
    if not files:
        return None
    file, how = rng.choice(files), rng.choice(kinds)
    content = bytearray(file.read_bytes())
    at = rng.randrange(len(content))
    if how == "deleted":
        file.unlink()
    elif how == "truncated":
        file.write_bytes(content[:at])
    else:
        content[at] ^= 1 << rng.randrange(8)
        file.write_bytes(content)
    return how, file


def has_indexed_keys(folder: Path) -> bool:
    """Return whether a reader's intact files have idempotency keys in the index of a segment."""
    try:
        files, _ = read_snapshot(folder)
    except CorruptFileError:
        return False
    return any(segment.hash_count for segment in files.segments)


def check_history(folder: Path, journal: Stream, partition: int, slots: SlotMap) -> None:
    """Check that a snapshot and its idempotency store equal a replay up to the same sequence.

    Reads a copy, because the folder may be in use.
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
            replay(replayed, message.data)
        records = by_fingerprint(replayed.rules.outcomes.begin_flush())
        found = history.find(list(records))
    except CorruptFileError:
        return  # caused by an injected fault
    check(
        state_of(restored) == state_of(replayed),
        f"partition {partition}: the snapshot at {restored.tip.sequence} differs from a replay",
    )
    check(
        found == records, f"partition {partition}: ids before {restored.tip.sequence} are missing"
    )
