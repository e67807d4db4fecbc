"""Checkpoints: the tip of every journal, as a few lines of text that an auditor keeps.

    ewallet checkpoint 1
    0 1207 5f3c…      partition, sequence of its last event, hash of its last frame
    c0 1 9a41…

A frame's hash covers that of its predecessor, so a tip commits to the whole journal before it.
Blank lines and lines that begin with # are ignored.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from contracts.chain import Tip, genesis
from contracts.partitions import COORDINATOR, all_partitions, parse_partition_name, partition_name
from contracts.slot_map import SlotMap
from ewallet.audit.findings import Finding

_TITLE: Final = "ewallet checkpoint 1"
_LINE: Final = re.compile(r"([0-9]{1,4}|c0)\s+([0-9]{1,19})\s+([0-9a-f]{64})")


class InvalidCheckpointError(Exception):
    """The text is not a whole checkpoint. The message says why."""


class Commitment(NamedTuple):
    """The end of one journal at a checkpoint."""

    sequence: int
    hash: bytes


Checkpoint = Mapping[int, Commitment]
"""By partition, the coordinator included."""


def format_checkpoint(tips: Mapping[int, Tip], comment: str) -> str:
    """Return the checkpoint of journals that end at these tips."""
    lines = [
        f"{partition_name(partition)} {tip.sequence} {tip.hash.hex()}"
        for partition, tip in sorted(tips.items())
    ]
    return "\n".join([_TITLE, f"# {comment}", *lines])


def parse_checkpoint(text: str) -> Checkpoint:
    """Read what `format_checkpoint` wrote. Raise InvalidCheckpointError."""
    stripped = (line.strip() for line in text.splitlines())
    lines = [line for line in stripped if line and not line.startswith("#")]
    if not lines or lines[0] != _TITLE:
        raise InvalidCheckpointError(f'its first line is not "{_TITLE}"')
    journal_lines = lines[1:]
    checkpoint = {}
    for line in journal_lines:
        match = _LINE.fullmatch(line)
        if match is None:
            raise InvalidCheckpointError(f"{line!r} is not a partition, a sequence and a hash")
        name, sequence, hash_hex = match.groups()
        checkpoint[parse_partition_name(name)] = Commitment(int(sequence), bytes.fromhex(hash_hex))
    partition_count = len(journal_lines) - 1  # one journal is the coordinator's
    if partition_count < 1 or list(checkpoint) != all_partitions(partition_count):
        raise InvalidCheckpointError("it does not have one line for each journal")
    return checkpoint


def is_before_base(checkpoint: Checkpoint, slots: SlotMap, tips: Mapping[int, Tip]) -> bool:
    """Return whether a checkpoint ends before a base that has this slot map and these tips."""
    partition_count = len(checkpoint) - 1  # one journal is the coordinator's
    if partition_count in slots.former_counts:
        return True
    shared = checkpoint.keys() & tips.keys()
    return any(checkpoint[each].sequence < tips[each].sequence for each in shared)


class Extension:
    """Proves that journals extend a checkpoint: each must pass through its committed tip.

    They must do so while the wallet has the checkpoint's partitions. A later split continues them.
    """

    def __init__(
        self, checkpoint: Checkpoint, first_slots: SlotMap, first_tips: Mapping[int, Tip]
    ) -> None:
        """`first_tips` are the tips at the base. The checkpoint must not be older."""
        self._checkpoint = checkpoint
        self._partition_count = len(checkpoint) - 1
        self.passed: dict[int, Tip] = {}
        """The committed tips that the journals have reached."""
        for partition in checkpoint:
            self.advance(partition, first_tips.get(partition, genesis(partition)), first_slots)

    def advance(self, partition: int, tip: Tip, slots: SlotMap) -> None:
        """Take a journal's next tip, and the slot map that is in force there."""
        is_in_time = partition == COORDINATOR or slots.partition_count == self._partition_count
        if is_in_time and self._checkpoint.get(partition) == (tip.sequence, tip.hash):
            self.passed[partition] = tip

    def precedes(self, partition: int, sequence: int) -> bool:
        """Return whether the checkpoint precedes an event, as it does all of a later fork's."""
        return partition not in self._checkpoint or sequence > self._checkpoint[partition].sequence

    def findings(self, tips: Mapping[int, Tip], slots: SlotMap) -> list[Finding]:
        """Return a finding for each journal that does not extend it, given how they end."""
        if self._partition_count not in slots.partition_counts:
            detail = (
                f"this history never had the checkpoint's number of partitions,"
                f" {self._partition_count}: it is older than a split, or is another wallet's"
            )
            in_only_one = tips.keys() ^ self._checkpoint.keys()
            return [Finding(min(in_only_one), 0, "checkpoint", detail)]
        return [
            _finding(partition, committed.sequence, tips[partition].sequence)
            for partition, committed in self._checkpoint.items()
            if partition not in self.passed
        ]


def _finding(partition: int, committed: int, reached: int) -> Finding:
    if reached < committed:
        detail = (
            f"the journal ends here, but the checkpoint reaches sequence {committed}: this history"
            " was cut short, is older than the checkpoint, or is another wallet's"
        )
    else:
        detail = (
            "the history up to here is not the one that the checkpoint commits to: it was"
            " rewritten, or is another wallet's"
        )
    return Finding(partition, min(committed, reached), "checkpoint", detail)
