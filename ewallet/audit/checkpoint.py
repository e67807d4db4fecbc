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


def is_before_base(
    checkpoint: Checkpoint, base_slots: SlotMap, base_tips: Mapping[int, Tip]
) -> bool:
    """Return whether a checkpoint is older than a base, so that the history can't prove it."""
    # Every split adds partitions. So if the checkpoint has a number of them that the wallet had
    # left behind at the base, a split lies between the two, and the checkpoint came first.
    if _partition_count(checkpoint) in base_slots.former_counts:
        return True
    in_both = checkpoint.keys() & base_tips.keys()
    return any(
        checkpoint[partition].sequence < base_tips[partition].sequence for partition in in_both
    )


def _partition_count(checkpoint: Checkpoint) -> int:
    return len(checkpoint) - 1  # one journal is the coordinator's


class CheckpointProof:
    """Follows a history, to prove that each journal passes through the tip in a checkpoint.

    Call `advance` after every frame, and `findings` at the end.
    """

    def __init__(
        self, checkpoint: Checkpoint, first_slots: SlotMap, first_tips: Mapping[int, Tip]
    ) -> None:
        """`first_tips` are the tips at the base. The checkpoint must not be older."""
        self._checkpoint = checkpoint
        self._partition_count = _partition_count(checkpoint)
        self.passed: dict[int, Tip] = {}
        """By partition, the checkpoint's tips that the journals have reached."""
        for partition in checkpoint:
            self.advance(partition, first_tips.get(partition, genesis(partition)), first_slots)

    def advance(self, partition: int, tip: Tip, slots: SlotMap) -> None:
        """Take a journal's next tip, and the slot map that is in force there."""
        # A checkpoint lists all partitions of its time, so its tips count only between the same
        # two splits. The coordinator is exempt: `History.frames` orders a split only against the
        # account partitions, so a coordinator's frame may come on either side of it.
        is_between_same_splits = slots.partition_count == self._partition_count
        if partition != COORDINATOR and not is_between_same_splits:
            return
        if self._checkpoint.get(partition) == Commitment(tip.sequence, tip.hash):
            self.passed[partition] = tip

    def is_after_checkpoint(self, partition: int, sequence: int) -> bool:
        """Return whether an event happened after the checkpoint."""
        if partition not in self._checkpoint:
            return True  # a later split made this partition, so all its own events are later
        return sequence > self._checkpoint[partition].sequence

    def findings(self, tips: Mapping[int, Tip], slots: SlotMap) -> list[Finding]:
        """Return a finding for each journal that missed its tip, given how the history ends."""
        if self._partition_count not in slots.partition_counts:
            detail = (
                f"this history never had the checkpoint's number of partitions,"
                f" {self._partition_count}: it is older than a split, or is another wallet's"
            )
            # No event is at fault. So the finding points at the start of the first journal that
            # only one of the history and the checkpoint has.
            in_only_one = tips.keys() ^ self._checkpoint.keys()
            return [Finding(min(in_only_one), sequence=0, rule="checkpoint", detail=detail)]
        return [
            _finding(partition, committed.sequence, tips[partition].sequence)
            for partition, committed in self._checkpoint.items()
            if partition not in self.passed
        ]


def _finding(partition: int, committed: int, reached: int) -> Finding:
    """Describe a journal that ends at sequence `reached`, and missed its tip at `committed`."""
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
