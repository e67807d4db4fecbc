"""Verifies the hash chain of a journal. Every program that reads a journal uses this module.

`contracts.chain` determines whether one message continues the chain. This module decides whether a
message that doesn't is harmless (fenced, a duplicate, or not a frame) or evidence of damage:

- An orphan is a frame that continues a history which the journal lacks. The chain is broken unless
  a later frame continues it from the tip (ADR 29).
- The chain must pass through the high-water mark, if one is known.

Only its successor's hash vouches for a frame's content. During catch-up each frame is therefore
held back until its successor arrives, so a modified frame is never applied, printed or backed up.
At the end of the journal nothing is held back, so live results are not delayed.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from contracts.chain import Chained, Tip, genesis, genesis_before, verify_frame
from contracts.messages.frames import JournalFrame
from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import FatalBrokerError, StoredMessage

ORPHANS_MAX: Final = 16
"""Consecutive orphans that may be harmless. Early writers had up to 8 frames in flight, and if
another message displaced the first one, the rest were stored without it.
"""


class BrokenChainError(FatalBrokerError):
    """A journal was modified or has lost a frame."""

    def __init__(self, partition: int, sequence: int, evidence: str) -> None:
        """`sequence` is that of the last event that the chain reaches."""
        self.sequence = sequence
        self.evidence = evidence
        super().__init__(
            f"{partition_title(partition)}: the hash chain of the journal"
            f" {journal_stream(partition)} is broken at sequence {sequence}: {evidence}."
            " Stop the wallet and keep a copy of its data."
            " Then restore the damaged file from a copy, or the newest backup into a new folder."
        )


def foreign_journal_error(partition: int, sequence: int) -> BrokenChainError:
    """Return the error for a journal that is read to its end, and is not the partition's."""
    evidence = "it is another partition's journal, or lacks the record of a split"
    return BrokenChainError(partition, sequence, evidence)


class Link(NamedTuple):
    """A verified frame."""

    tip: Tip
    """The journal's tip after the frame."""
    frame: JournalFrame
    message: StoredMessage


class ChainVerifier:
    """Turns consecutive messages of one journal into verified frames."""

    def __init__(
        self,
        partition: int,
        tip: Tip | None,
        *,
        end: int,
        mark: HighWaterMark | None = None,
        on_skip: Callable[[StoredMessage, str], None] = lambda _message, _why: None,
    ) -> None:
        """Start verifying after a trusted tip, or with None at the start: see `genesis_before`.

        `end` is the stream sequence of the journal's current last message, and `mark` is its
        high-water mark, which must not be after `end`. `on_skip` is called with each skipped
        message and the reason.
        """
        self._may_be_fork = tip is None
        self.tip = tip or genesis(partition)
        """The tip after all messages so far, including a frame that is held back."""
        self._partition = partition
        self._end = end
        self._mark = mark
        self._on_skip = on_skip
        self._held: list[Link] = []
        """The newest frame while it waits for its successor."""
        self._orphans: list[str] = []
        """A description of each orphan since the tip."""

    def verify(self, message: StoredMessage) -> list[Link]:
        """Take the next message, and return the frames that it releases: at most two, in order.

        Raise BrokenChainError or UnsupportedFormatError.
        """
        if self._may_be_fork:
            self._may_be_fork = False
            self.tip = genesis_before(self._partition, message.data)
        step = verify_frame(self.tip, message.data)
        is_at_end = message.sequence >= self._end
        released: list[Link] = []
        if isinstance(step, Chained):
            self.tip = step.tip
            released, self._held = self._held, [Link(step.tip, step.content, message)]
            self._orphans.clear()
        else:
            if step.is_orphan:
                self._orphans.append(f"message {message.sequence} {step.reason}")
            if len(self._orphans) > (0 if is_at_end else ORPHANS_MAX):
                raise BrokenChainError(self._partition, self.tip.sequence, self._orphans[0])
            self._on_skip(message, step.reason)
        self._check_mark(message)
        if is_at_end:
            released += self._held
            self._held = []
        return released

    def _check_mark(self, message: StoredMessage) -> None:
        mark = self._mark
        if mark and mark.stream_sequence == message.sequence and mark.hash != self.tip.hash:
            raise BrokenChainError(
                self._partition,
                self.tip.sequence,
                f"it does not lead to the high-water mark, which is sequence {mark.sequence} in"
                f" message {mark.stream_sequence}",
            )
