"""Verifies the hash chain of a journal, message by message.

`contracts.chain` determines whether one message continues the chain. A message that doesn't is
usually harmless, and is skipped: it comes from a leader that has been replaced, is a duplicate, or
is not a frame at all. This module recognises two signs that the journal is damaged instead:

- An *orphan* is a frame whose predecessor the journal lacks. The chain is broken, unless a later
  frame continues it from the tip (docs/design/storage.md).
- The *high-water mark* is the latest tip that this process has recorded outside NATS. If there is a
  mark, the chain must pass through it.

Suppose that someone changes the amount in an old frame. That frame still has the right hash of its
predecessor, so only the next frame reveals the change. While the verifier catches up, it therefore
holds each frame back until the successor arrives. The modified frame is then never applied, printed
or backed up.

From the journal's end on, nothing is held back. Otherwise the result of Ann's transfer would have
to wait for someone else's.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from contracts.chain import Chained, Tip, Unchained, genesis, genesis_before, verify_frame
from contracts.messages.frames import JournalFrame
from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import FatalBrokerError, StoredMessage

ORPHANS_MAX: Final = 16
"""How many orphans in a row may be harmless. Early releases had up to 8 frames in flight. If
another message took the place of the first, the others were stored without their predecessor.
"""


class BrokenChainError(FatalBrokerError):
    """A journal was modified or has lost a frame."""

    def __init__(self, partition: int, sequence: int, evidence: str) -> None:
        """`sequence` is the last event that the intact part of the chain reaches."""
        self.sequence = sequence
        self.evidence = evidence
        super().__init__(
            f"{partition_title(partition)}: the hash chain of the journal"
            f" {journal_stream(partition)} is broken at sequence {sequence}: {evidence}."
            " Stop the wallet and keep a copy of its data."
            ' Then see "Repair a journal" in docs/operate/runbook.md.'
        )


def foreign_journal_error(partition: int, sequence: int) -> BrokenChainError:
    """Return the error for a journal that, read to its end, turns out to be another partition's."""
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
        """Start verifying after a trusted `tip`, or at the journal's start if `tip` is None.

        `end` is the stream sequence of the journal's current last message. `mark` is the journal's
        high-water mark, which must not be after `end`. `on_skip` is called with each skipped
        message and the reason.
        """
        self._needs_genesis = tip is None
        """Whether the first message has yet to show at which genesis the chain begins."""
        self.tip = tip or genesis(partition)
        """The tip after all messages so far, including a frame that is held back."""
        self._partition = partition
        self._end = end
        self._mark = mark
        self._on_skip = on_skip
        self._held: list[Link] = []
        """The newest frame while it waits for its successor; otherwise empty."""
        self._orphans: list[str] = []
        """A description of each orphan since the tip."""

    @property
    def is_holding(self) -> bool:
        """Whether the newest frame waits for its successor."""
        return bool(self._held)

    def verify(self, message: StoredMessage) -> list[Link]:
        """Take the next message, and return the frames that are now ready to be applied.

        There are at most two: the frame that was held back, and at the journal's end, this one.

        Raise BrokenChainError if the journal was modified or has lost a frame, and
        UnsupportedFormatError if a frame's format is too new or too old for this release.
        """
        if self._needs_genesis:
            self._choose_genesis(message)
        step = verify_frame(self.tip, message.data)
        is_at_end = message.sequence >= self._end
        if isinstance(step, Chained):
            # The new frame confirms the one that was held back, and takes its place.
            self.tip = step.tip
            released = self._held
            self._held = [Link(step.tip, step.content, message)]
            self._orphans.clear()
        else:
            self._skip(message, step, is_at_end=is_at_end)
            released = []
        self._check_mark(message)
        if is_at_end:  # a live result must not wait for the next frame
            released += self._held
            self._held = []
        return released

    def _choose_genesis(self, first: StoredMessage) -> None:
        """Set the tip before the first message. A fork's chain begins at an ancestor's genesis."""
        self._needs_genesis = False
        self.tip = genesis_before(self._partition, first.data)

    def _skip(self, message: StoredMessage, step: Unchained, *, is_at_end: bool) -> None:
        """Skip a message that doesn't continue the chain. Raise BrokenChainError on damage."""
        if step.is_orphan:
            self._orphans.append(f"message {message.sequence} {step.reason}")
        # Orphans are harmless only if the chain resumes after them. At the end, it has not.
        orphans_max = 0 if is_at_end else ORPHANS_MAX
        if len(self._orphans) > orphans_max:
            raise BrokenChainError(self._partition, self.tip.sequence, self._orphans[0])
        self._on_skip(message, step.reason)

    def _check_mark(self, message: StoredMessage) -> None:
        """Raise BrokenChainError if the high-water mark names this message with another hash."""
        mark = self._mark
        if mark is None or mark.stream_sequence != message.sequence:
            return
        if mark.hash != self.tip.hash:
            raise BrokenChainError(
                self._partition,
                self.tip.sequence,
                f"it does not lead to the high-water mark, which is sequence {mark.sequence} in"
                f" message {mark.stream_sequence}",
            )
