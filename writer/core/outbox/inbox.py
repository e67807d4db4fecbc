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


class Inboxes:
    """A partition's inboxes, and the acknowledgements that it owes."""

    def __init__(self, layer: AccountLayer) -> None:
        self._number = layer.owners.partition
        self._layer = layer
        self._inboxes: dict[int, _Inbox] = {}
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
        checks, position = self._layer.checks, (credit.sender, credit.offset)
        if reason := checks.credit(credit.to_account_id, credit.currency, credit.amount_minor):
            return CreditRejected(*content_of(credit), *position, reason, credit.memo)
        return CreditApplied(*content_of(credit), *position, credit.memo)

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
            inbox = self._inboxes[sender] = _Inbox()
        assert offset == inbox.end, "each credit is applied once, in order"
        inbox.end += count
        inbox.rejected += rejected
        oldest = inbox.end - INBOX_OFFSETS_MAX
        if inbox.rejected and inbox.rejected[0][0] < oldest:
            del inbox.rejected[: bisect_left(inbox.rejected, (oldest,))]

    # --- messages ---

    def owe(self, sender: int, offset: int) -> None:
        """Note that a sender awaits an acknowledgement from this offset on."""
        self._owed[sender].append(offset)

    def respond(self, probe: Probe) -> list[Outgoing]:
        """Return a request for the credits that never arrived, and owe the others' outcomes."""
        self.owe(probe.sender, probe.first_offset)
        end = self.next_offset(probe.sender)
        return [Outgoing(probe.sender, Resend(self._number, end))] if end < probe.end_offset else []

    def acknowledgements(self, sequence: int) -> list[Outgoing]:
        """Return what is owed after a commit group, whose last event has this sequence."""
        owed, self._owed = self._owed, defaultdict(list)
        return [
            Outgoing(sender, acknowledgement)
            for sender, offsets in owed.items()
            if (first := min(offsets)) < self.next_offset(sender)
            for acknowledgement in self._acknowledge(self._inboxes[sender], first, sequence)
        ]

    def _acknowledge(self, inbox: _Inbox, first: int, sequence: int) -> Iterator[Acknowledgement]:
        # Reach back to the previous rejection, so that most lost acknowledgements cost nothing.
        at = bisect_left(inbox.rejected, (first,))
        first = inbox.rejected[at - 1][0] + 1 if at else max(inbox.end - INBOX_OFFSETS_MAX, 0)
        while first < inbox.end:
            after = at + ACKNOWLEDGEMENT_REJECTIONS_MAX
            end = inbox.rejected[after][0] if after < len(inbox.rejected) else inbox.end
            rejected = tuple(inbox.rejected[at:after])
            yield Acknowledgement(self._number, first, end, sequence, rejected)
            first, at = end, after

    # --- snapshots ---

    def dump_state(self) -> bytes:
        """Return the snapshot chunk."""
        return msgpack.encode(sorted(self._inboxes.items()))

    def load_state(self, chunk: bytes) -> None:
        """Restore the output of `dump_state`."""
        self._inboxes = dict(msgpack.decode(chunk, type=list[tuple[int, _Inbox]]))
