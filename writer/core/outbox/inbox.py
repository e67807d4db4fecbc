"""The inbox: credits from other partitions' outboxes, deduplicated by (sender, offset).

Only the next offset of a sender is applied. Anything earlier is a duplicate and is acknowledged
again; anything later follows a lost message and is dropped, until the sender's probe finds the gap.
An outbox never holds more than INBOX_OFFSETS_MAX transfers, so rejections older than that have
been settled and are forgotten.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator

from msgspec import Struct, msgpack

from contracts.limits import ACKNOWLEDGEMENT_REJECTIONS_MAX, INBOX_OFFSETS_MAX
from contracts.messages.events import CreditApplied, CreditRejected
from contracts.messages.steps import Acknowledgement, Credit, Probe, Resend
from contracts.postings import OUTBOX_MOVES
from contracts.rejections import Rejection
from writer.core.accounts.keys import content_of
from writer.core.accounts.layer import AccountLayer
from writer.core.rules import Outgoing


class _Inbox(Struct, array_like=True):
    """What was received from one partition."""

    end: int = 0
    """The next offset."""
    rejected: list[tuple[int, Rejection]] = []
    """Offsets and reasons of recent rejections, in order."""

    def rejections_before(self, offset: int) -> int:
        """Return how many of `rejected` precede an offset, which is the index of the next one."""
        # The tuple (offset,) sorts before every (offset, reason).
        return bisect_left(self.rejected, (offset,))

    def rejected_offset(self, index: int) -> int:
        """Return the offset of one of `rejected`."""
        offset, _ = self.rejected[index]
        return offset


class Inboxes:
    """A partition's inboxes, and the acknowledgements that it owes."""

    def __init__(self, layer: AccountLayer) -> None:
        self._number = layer.owners.partition
        self._layer = layer
        self._inboxes: dict[int, _Inbox] = {}
        """By sender: the number of the payers' partition."""
        self._owed: defaultdict[int, list[int]] = defaultdict(list)
        """Sender → the offsets that its messages in the current commit group started at."""

    def next_offset(self, sender: int) -> int:
        """Return the only offset of a sender that can be applied now."""
        inbox = self._inboxes.get(sender)
        return 0 if inbox is None else inbox.end

    def rejections(self, sender: int) -> dict[int, Rejection]:
        """Return the reasons by offset, for at least the credits that a sender has not settled."""
        return dict(self._inboxes.get(sender, _Inbox()).rejected)

    def decide(self, credit: Credit) -> CreditApplied | CreditRejected | None:
        """Decide a credit, which never waits. Return None unless it is its sender's next."""
        if credit.offset != self.next_offset(credit.sender):
            return None
        checks = self._layer.checks
        reason = checks.credit(credit.to_account_id, credit.currency, credit.amount_minor)
        if reason is None:
            return CreditApplied(*content_of(credit), credit.sender, credit.offset, credit.memo)
        return CreditRejected(
            *content_of(credit), credit.sender, credit.offset, reason, credit.memo
        )

    def apply(self, event: CreditApplied) -> None:
        """Post a credit."""
        accounts = self._layer.accounts
        self.advance(event.sender, event.offset, 1)
        payee = accounts.numbers[event.to_account_id]
        accounts.post_move(OUTBOX_MOVES[CreditApplied], payee, event.amount_minor)

    def advance(
        self, sender: int, offset: int, count: int, rejected: Iterable[tuple[int, Rejection]] = ()
    ) -> None:
        """Record `count` credits from an offset on, and which of them were rejected."""
        inbox = self._inboxes.get(sender)
        if inbox is None:
            inbox = _Inbox()
            self._inboxes[sender] = inbox
        assert offset == inbox.end, "each credit is applied once, in order"
        inbox.end += count
        inbox.rejected += rejected
        if inbox.rejected:
            # An outbox holds at most INBOX_OFFSETS_MAX transfers, so older ones have been settled.
            keep_from = inbox.end - INBOX_OFFSETS_MAX
            oldest_offset, _ = inbox.rejected[0]
            if oldest_offset < keep_from:
                del inbox.rejected[: inbox.rejections_before(keep_from)]

    # --- messages ---

    def owe(self, sender: int, offset: int) -> None:
        """Note that a sender awaits an acknowledgement from this offset on."""
        self._owed[sender].append(offset)

    def respond(self, probe: Probe) -> list[Outgoing]:
        """Return a request for the credits that never arrived, and owe the others' outcomes."""
        self.owe(probe.sender, probe.first_offset)
        next_offset = self.next_offset(probe.sender)
        if next_offset < probe.end_offset:
            return [Outgoing(probe.sender, Resend(self._number, next_offset))]
        return []

    def acknowledgements(self, sequence: int) -> list[Outgoing]:
        """Return what is owed after a commit group, whose last event has this sequence."""
        owed = self._owed
        if not owed:
            return []
        self._owed = defaultdict(list)
        outgoing: list[Outgoing] = []
        for sender, offsets in owed.items():
            first_owed = max(min(offsets), 0)  # a forged offset may be negative
            if first_owed < self.next_offset(sender):  # some owed credit has an outcome
                outgoing += self._acknowledge(sender, first_owed, sequence)
        return outgoing

    def _acknowledge(self, sender: int, first_owed: int, sequence: int) -> Iterator[Outgoing]:
        """Yield acknowledgements of consecutive ranges, which cover all offsets that are owed."""
        inbox = self._inboxes[sender]
        # Start right after the previous rejection. That makes the message no larger, and it then
        # covers for most earlier acknowledgements, should they have been lost.
        first_rejection = inbox.rejections_before(first_owed)  # an index into `inbox.rejected`
        if first_rejection > 0:
            first_offset = inbox.rejected_offset(first_rejection - 1) + 1
        else:
            first_offset = max(inbox.end - INBOX_OFFSETS_MAX, 0)

        # A message lists a limited number of rejections, so its range ends before the next one.
        while first_offset < inbox.end:
            end_rejection = first_rejection + ACKNOWLEDGEMENT_REJECTIONS_MAX
            if end_rejection < len(inbox.rejected):
                end_offset = inbox.rejected_offset(end_rejection)
            else:
                end_offset = inbox.end
            rejected = tuple(inbox.rejected[first_rejection:end_rejection])
            message = Acknowledgement(self._number, first_offset, end_offset, sequence, rejected)
            yield Outgoing(sender, message)
            first_offset = end_offset
            first_rejection = end_rejection

    # --- snapshots ---

    def dump_state(self) -> bytes:
        """Return the snapshot chunk."""
        return msgpack.encode(sorted(self._inboxes.items()))

    def load_state(self, chunk: bytes) -> None:
        """Restore the output of `dump_state`."""
        self._inboxes = dict(msgpack.decode(chunk, type=list[tuple[int, _Inbox]]))
