"""The writer's state machine: a partition's state and its position in the journal.

While its process is the leader, it turns commit groups of queued frames into event frames, assuming
that they will be stored. During recovery it replays the same frames from the journal. Both paths
use the same `evolve` and hash chain, so a replayed machine equals the one that wrote the journal.

Events are dated by a hybrid logical clock (Kulkarni et al., 2014): the latest of the writer's time,
the journal's, and the timestamps on all steps received. No effect is dated before its cause, so
every timestamp is a consistent cut across partitions.
"""

from collections import defaultdict
from collections.abc import Sequence
from itertools import chain, islice, starmap
from typing import Final

from msgspec import Struct

from contracts.chain import Tip, advance_tip, genesis
from contracts.limits import (
    CLOSE_AHEAD_MS_MAX,
    OUTBOX_TRANSFERS_MAX,
)
from contracts.messages import commands, steps
from contracts.messages.batches import Columns, TransferBatch
from contracts.messages.commands import CloseTimestamp, Command, Transfer
from contracts.messages.events import JOURNAL_FORMAT, EpochOpened, Event
from contracts.messages.frames import (
    DECIDED_BATCH,
    EVENT_FRAME,
    RECEIVED_BATCH,
    CommandFrame,
    DecidedBatch,
    EventFrame,
    JournalFrame,
    ReceivedBatch,
    StepFrame,
)
from contracts.messages.steps import (
    Acknowledgement,
    CreditRange,
    Ping,
    Pong,
    ReserveShare,
    Tick,
)
from contracts.partitions import COORDINATOR
from contracts.slot_map import SlotMap
from writer.core import batches
from writer.core.accounts.ownership import NO_OWNER_LIMITS, OwnerLimits
from writer.core.coordination.coordinator import Coordinator
from writer.core.draft import Draft
from writer.core.fencing import FENCING_EVENTS, Fences
from writer.core.partition import Partition
from writer.core.resends import Resends
from writer.core.rules import (
    Awaits,
    AwaitsOutcome,
    Blocked,
    Message,
    Outgoing,
    RefundRequest,
    Wait,
)
from writer.core.waits import Envelope, Waits

_CONTROL_MESSAGES: Final = frozenset({Acknowledgement, Tick, Ping, Pong})


class QueuedFrame(Struct, frozen=True):
    """A frame consumed from the queue."""

    sequence: int
    """Stream sequence in the queue; 0 if it was sent within this process, or resumes after a wait.
    """
    frame: CommandFrame | StepFrame
    is_part: bool = False
    """Whether it is part of a batch that could not be decided whole."""
    arrived_ms: int | None = None
    """For a message that resumes after a wait, when it last arrived by the writer's clock."""
    awaited: Awaits | None = None
    """For such a message, the settlement that woke it."""
    queued_ns: int = 0
    """When the queue stored it, Unix ns, or 0. Only metrics use it."""
    size_bytes: int = 0
    """The size of its message in the queue, or 0."""

    @property
    def weight(self) -> int:
        """At least the number of events that its messages can cause; more if they are large."""
        frame = self.frame
        if isinstance(frame, CommandFrame):
            return sum(map(commands.weight_of, frame.commands))
        return sum(map(steps.weight_of, frame.steps))

    @property
    def messages(self) -> Sequence[Message]:
        """The messages to decide."""
        frame = self.frame
        return frame.commands if isinstance(frame, CommandFrame) else frame.steps


class QueuedBatch(Struct, frozen=True):
    """A batch consumed from the queue. It is decided on its own, not in a commit group."""

    sequence: int
    """Stream sequence in the queue."""
    frame: TransferBatch
    columns: Columns
    queued_ns: int = 0
    """See QueuedFrame."""


class QueuedCredits(Struct, frozen=True):
    """A range of credits from another partition. Such ranges form commit groups of their own."""

    frame: StepFrame
    credits: CreditRange
    columns: Columns
    size_bytes: int = 0
    """See `QueuedFrame`."""


class CreditCommitGroup(Struct, frozen=True):
    """Ranges of credits that share a frame of the journal. They are no larger than a batch."""

    ranges: list[QueuedCredits]


class MessageCommitGroup(Struct, frozen=True):
    """Frames of commands and steps that share a frame of the journal."""

    frames: list[QueuedFrame]


class Position(Struct, frozen=True):
    """The last queued frame whose events are in the journal.

    An in-memory queue may reuse its sequences after a crash, so the sender and number confirm
    whether the queue still holds this frame.
    """

    sequence: int
    sender_id: str
    first_number: int


class Decision(Struct, frozen=True):
    """The outcome of a commit group of messages. It is not durable yet."""

    data: bytes | None
    """The event frame; None if there are no events."""
    tip: Tip
    """The journal's tip after the frame."""
    outgoing: list[Outgoing]
    """Messages to send when the frame is durable."""
    resumed: Sequence[QueuedFrame] = ()
    """Messages whose wait for a settlement has ended. Decide them before any others."""


class Machine:
    """State and tip of one partition. Its methods never await."""

    def __init__(
        self,
        partition: int,
        slots: SlotMap,
        outbox_capacity: int = OUTBOX_TRANSFERS_MAX,
        owner_limits: OwnerLimits = NO_OWNER_LIMITS,
    ) -> None:
        """Create the machine of a partition with an empty journal.

        It starts as the wallet did: before any split, and as its ancestor if it is a fork.
        """
        self._identity = partition, slots
        ancestor, first_slots = slots.ancestor_of(partition), SlotMap(slots.partition_counts[0])
        self.rules = (
            Coordinator(slots)
            if partition == COORDINATOR
            else Partition(ancestor, first_slots, outbox_capacity, owner_limits)
        )
        self.tip = genesis(ancestor)
        self.position = Position(sequence=0, sender_id="", first_number=0)
        self.fences = Fences()
        self.waits = Waits()
        self._resends = Resends(partition)
        self._uncertain: tuple[int, set[str]] = (0, set())
        """The queue sequence of the batch that is being decided in parts, and its accounts whose
        balances depend on a transfer that had to wait.
        """
        self._observed_ms = 0
        """The latest timestamp received. It needs no journaling: senders resend what is undecided,
        and whatever was decided is covered by the tip.
        """

    def timestamp(self, now_ms: int = 0) -> int:
        """Read the hybrid logical clock, Unix ms. New events and outgoing steps carry this time."""
        return max(now_ms, self.tip.at_ms, self._observed_ms)

    @property
    def has_all_splits(self) -> bool:
        """Whether the journal has recorded the splits of the slot map, and no others."""
        rules = self.rules
        return not isinstance(rules, Partition) or (rules.number, rules.slots) == self._identity

    @property
    def needs_ticks(self) -> bool:
        """Whether anything is waiting that may have to be resent or forgotten."""
        rules = self.rules
        needs_ticks = rules.needs_ticks if isinstance(rules, Partition) else rules.unfinished_count
        return bool(needs_ticks or self.waits.awaiting or self._resends.overdue)

    def may_expire_holds(self, now_ms: int) -> bool:
        """Return whether `decide` may have holds to release, even for an empty commit group."""
        rules = self.rules
        return isinstance(rules, Partition) and rules.layer.holds.may_expire(self.timestamp(now_ms))

    @property
    def partition(self) -> Partition:
        """The rules of an account partition. Not available on the coordinator."""
        assert isinstance(self.rules, Partition), "the coordinator has no accounts"
        return self.rules

    def open_epoch(self, writer_id: str, fresh_key: bytes, now_ms: int) -> Decision:
        """Begin a new epoch by creating its first frame, before any command.

        `fresh_key` is FINGERPRINT_KEY_BYTES random bytes, used if the journal has no key yet. The
        decision also resends all requests that other partitions have yet to respond to.
        """
        known = self.rules.outcomes.key
        opened = EpochOpened(writer_id, fresh_key if known is None else known, JOURNAL_FORMAT)
        draft = Draft(self.tip, now_ms, self.timestamp(now_ms))
        self._evolve(draft, opened)
        draft.outgoing += self.rules.pending_requests()
        return self._chain_events(self.tip.epoch + 1, draft)

    def keys(self, commit_group: Sequence[QueuedFrame]) -> list[bytes]:
        """Return the fingerprints of all idempotency keys that `decide` may look up."""
        messages = chain(self.waits.blocked_messages, *(queued.messages for queued in commit_group))
        return [*chain.from_iterable(map(self.rules.keys, messages))]

    def decide(
        self, commit_group: Sequence[QueuedFrame], now_ms: int, stored: dict[bytes, bytes]
    ) -> Decision:
        """Decide all messages of the frames in order, and chain their events to the tip.

        The commit group has a weight of at most COMMIT_GROUP_COMMANDS_MAX, and may be empty:
        time-triggered events come first. Events are timestamped now, regardless of when their
        messages were sent. `stored` maps each of the commit group's `keys` to its record on disk,
        or to empty bytes if there is none.
        """
        self.rules.outcomes.prefetch(list(stored), stored)
        self._observe(commit_group, now_ms)
        draft = Draft(self.tip, now_ms, self.timestamp(now_ms))
        for event in self.rules.due(draft.at_ms):
            self._evolve(draft, event)
            draft.outgoing += self.rules.after(None, event)
        for queued in commit_group:
            self._decide_frame(draft, queued)
        if isinstance(self.rules, Partition):
            draft.outgoing += self.rules.inboxes.acknowledgements(draft.sequence)
        if not draft.events:
            return Decision(None, self.tip, draft.outgoing, self._resume(now_ms))
        for queued in reversed(commit_group):
            if queued.sequence:
                frame = queued.frame
                self.position = Position(queued.sequence, frame.sender_id, frame.first_number)
                break
        return self._chain_events(self.tip.epoch, draft)

    def batch(self, queued: QueuedBatch, now_ms: int) -> batches.Batch:
        """Prepare a queued batch for `decide_batch`."""
        sequence, at_ms = self.tip.sequence + 1, self.timestamp(now_ms)
        return batches.batch_of(self.partition, queued.frame, queued.columns, sequence, at_ms)

    def decide_batch(
        self, queued: QueuedBatch, batch: batches.Batch, stored: dict[bytes, bytes]
    ) -> Decision | None:
        """Decide a batch, and chain its events to the tip.

        Return None without changing anything if the batch must be decided in parts, by `decide`.
        `stored` holds the on-disk records of the batch's keys. Its frame can't hold time-triggered
        events, so let `decide` expire holds first.
        """
        transfers = queued.frame
        if self.fences.blocks(
            transfers.sender_id, transfers.caller, transfers.first_number, Transfer
        ):
            return None
        self.rules.outcomes.gather()
        self.rules.outcomes.prefetch(batch.records["key"], defaultdict(bytes, stored))
        self.partition.layer.holds.due_ms = batch.at_ms
        decided = batches.decide(self.partition, batch)
        if decided is None:
            return None
        transfers, outcomes, ranges = decided
        frame = DecidedBatch(
            epoch=self.tip.epoch,
            first_sequence=batch.first_sequence,
            prev_hash=self.tip.hash,
            command_sequence=queued.sequence,
            at_ms=batch.at_ms,
            transfers=transfers,
            outcomes=outcomes,
        )
        self.position = _position_after(frame, self.position)
        outgoing = [*chain.from_iterable(map(self.partition.outboxes.credits, ranges))]
        return self._chain(frame, DECIDED_BATCH.encode(frame), outgoing, batch.at_ms)

    def decide_credits(self, commit_group: Sequence[QueuedCredits], now_ms: int) -> Decision:
        """Decide ranges of credits, and chain their events to the tip.

        Together they are no larger than one batch may be.
        """
        partition = self.partition
        self._observed_ms = max(self._observed_ms, *(queued.frame.at_ms for queued in commit_group))
        received = (
            batches.receive(partition, queued.credits, queued.columns) for queued in commit_group
        )
        frame = ReceivedBatch(
            epoch=self.tip.epoch,
            first_sequence=self.tip.sequence + 1,
            prev_hash=self.tip.hash,
            command_sequence=self.position.sequence,
            at_ms=self.timestamp(now_ms),
            ranges=[*filter(None, received)],
        )
        outgoing = partition.inboxes.acknowledgements(self.tip.sequence + frame.count)
        if not frame.ranges:
            return Decision(None, self.tip, outgoing)
        return self._chain(frame, RECEIVED_BATCH.encode(frame), outgoing, now_ms)

    def apply(self, frame: JournalFrame, tip: Tip) -> None:
        """Replay a frame that continues the chain, and assert that its callers could cause it.

        `tip` is the tip after it.
        """
        if isinstance(frame, DecidedBatch):
            batches.replay(self.partition, frame)
        elif isinstance(frame, ReceivedBatch):
            batches.replay_received(self.partition, frame)
        else:
            self._replay(frame)
        self.tip = tip
        self.position = _position_after(frame, self.position)

    def _observe(self, commit_group: Sequence[QueuedFrame], now_ms: int) -> None:
        """Advance the clock to a commit group's timestamps, whether or not it causes events."""
        for queued in commit_group:
            frame = queued.frame
            if isinstance(frame, StepFrame):
                self._observed_ms = max(self._observed_ms, frame.at_ms)
                continue
            for command in frame.commands:
                if type(command) is CloseTimestamp:
                    # A journal that is already far ahead can still close its own timestamp.
                    limit_ms = max(now_ms + CLOSE_AHEAD_MS_MAX, self.tip.at_ms + 1)
                    self._observed_ms = max(self._observed_ms, min(command.earliest_ms, limit_ms))

    def _decide_frame(self, draft: Draft, queued: QueuedFrame) -> None:
        sender_id, first_number = queued.frame.sender_id, queued.frame.first_number
        arrived_ms = draft.now_ms if queued.arrived_ms is None else queued.arrived_ms
        for number, message in enumerate(queued.messages, first_number):
            envelope = Envelope(message, sender_id, number, arrived_ms)
            if queued.is_part:
                self._decide_in_order(draft, envelope, queued.sequence)
            elif queued.awaited is None:
                self._decide(draft, envelope)
            elif self._decide(draft, envelope) != queued.awaited:
                self.waits.leave(queued.awaited, envelope)
                self.partition.woken.append(queued.awaited)

    # --- one message ---

    def _decide(self, draft: Draft, envelope: Envelope) -> Awaits | None:
        """Decide a message. Return the settlement that it waits for, if any."""
        rules, message = self.rules, envelope.message
        if type(message) in _CONTROL_MESSAGES:
            self._decide_control(draft, message)
            return None
        caller = getattr(message, "caller", None)
        if self.fences.blocks(envelope.sender_id, caller, envelope.number, type(message)):
            return None
        event = rules.decide(message)
        if isinstance(event, Wait):
            return self._wait(draft, envelope, event)
        if event is not None:
            draft.add(event, envelope.sender_id, envelope.number, caller)
            rules.evolve(event, draft.sequence, draft.at_ms)
            if type(event) in FENCING_EVENTS:
                self.fences.advance(envelope.sender_id, caller, envelope.number, event, draft.at_ms)
        draft.outgoing += rules.after(message, event)
        if rules.unlocked:
            self._decide_unlocked(draft)
        return None

    def _wait(self, draft: Draft, envelope: Envelope, wait: Blocked | Awaits) -> Awaits | None:
        """Keep a message that can't be decided yet. Return the settlement that it waits for."""
        message = envelope.message
        transactions = self.partition.transactions
        if isinstance(message, ReserveShare) and not self.waits.is_woken(wait, envelope):
            draft.outgoing.append(transactions.after_wait(message))
        if not isinstance(wait, Blocked):
            self.waits.await_settlement(wait, envelope)
            return wait
        has_room = self.waits.await_unlock(wait.account, envelope)
        if not has_room and isinstance(message, RefundRequest):
            transactions.leave_refund_queues(message)  # it may never get the lock
        return None

    def _decide_in_order(self, draft: Draft, envelope: Envelope, batch_sequence: int) -> None:
        """Decide a transfer of a batch in parts, unless it could overtake one that had to wait.

        Then it is dropped, and its proxy resends it.
        """
        transfer = envelope.message
        assert isinstance(transfer, Transfer), "a batch has only transfers"
        if self._uncertain[0] != batch_sequence:
            self._uncertain = batch_sequence, set()
        accounts, uncertain = (transfer.from_account_id, transfer.to_account_id), self._uncertain[1]
        if not uncertain.isdisjoint(accounts) or (
            (awaits := self._decide(draft, envelope)) and not isinstance(awaits, AwaitsOutcome)
        ):
            uncertain.update(accounts)

    def _decide_control(self, draft: Draft, message: Message) -> None:
        """Decide a message that has no caller, never waits, and causes any number of events."""
        rules = self.rules
        match message:
            case Acknowledgement() if isinstance(rules, Partition):
                for event in rules.outboxes.decide_settlement(message):
                    self._evolve(draft, event)
            # A tick of an earlier epoch would time out this epoch's requests early.
            case Tick() if message.epoch == self.tip.epoch:
                self.waits.expire(draft.now_ms)
                draft.outgoing += self._resends.tick(rules.tick())
                draft.outgoing += rules.after(message, None)
            case Ping() | Pong():
                draft.outgoing += self._resends.respond(message)
            case _:
                pass

    def _evolve(self, draft: Draft, event: Event) -> None:
        """Add an event that no message caused."""
        draft.add(event, "", 0, None)
        self.rules.evolve(event, draft.sequence, draft.at_ms)

    def _decide_unlocked(self, draft: Draft) -> None:
        """Decide the messages that waited for unlocked accounts. Some may have to wait again."""
        unlocked = self.rules.unlocked
        while unlocked:
            for envelope in self.waits.unlocked(unlocked.pop(), draft.now_ms):
                self._decide(draft, envelope)

    def _resume(self, now_ms: int) -> list[QueuedFrame]:
        """Return the messages whose settlements have happened, each as a frame."""
        if not isinstance(self.rules, Partition) or not self.rules.woken:
            return []
        resumed = [*starmap(_frame_of, self.waits.wake(self.rules.woken, now_ms))]
        self.rules.woken.clear()
        return resumed

    # --- the journal ---

    def _replay(self, frame: EventFrame) -> None:
        rules, sequence = self.rules, frame.first_sequence
        events = zip(frame.events, frame.callers_of_events(), strict=True)
        for source in frame.sources:
            for number, (event, caller) in enumerate(
                islice(events, source.count), source.first_number
            ):
                assert caller is None or rules.allows(caller, event), (
                    f"event {sequence} was forbidden to {caller.name}"
                )
                rules.evolve(event, sequence, source.at_ms)
                if type(event) in FENCING_EVENTS:
                    self.fences.advance(source.sender_id, caller, number, event, source.at_ms)
                sequence += 1
        rules.unlocked.clear()
        if isinstance(rules, Partition):
            rules.woken.clear()

    def _chain_events(self, epoch: int, draft: Draft) -> Decision:
        """Make an event frame of a draft, and chain it."""
        callers, caller_indexes = draft.callers()
        position = self.position
        frame = EventFrame(
            epoch=epoch,
            first_sequence=self.tip.sequence + 1,
            prev_hash=self.tip.hash,
            command_sequence=position.sequence,
            sources=draft.sources(position.sender_id, position.first_number),
            events=draft.events,
            callers=callers,
            caller_indexes=caller_indexes,
        )
        return self._chain(frame, EVENT_FRAME.encode(frame), draft.outgoing, draft.now_ms)

    def _chain(
        self, frame: JournalFrame, data: bytes, outgoing: list[Outgoing], now_ms: int
    ) -> Decision:
        """Advance the tip past a frame, whose encoding is `data`."""
        self.tip = advance_tip(self.tip, frame, data)
        return Decision(data, self.tip, outgoing, self._resume(now_ms))


def _frame_of(awaited: Awaits, envelope: Envelope) -> QueuedFrame:
    message, origin = envelope.message, (envelope.sender_id, envelope.number)
    frame = (
        CommandFrame(*origin, [message])
        if isinstance(message, Command)
        else StepFrame(*origin, [message])
    )
    return QueuedFrame(0, frame, arrived_ms=envelope.at_ms, awaited=awaited)


def _position_after(frame: JournalFrame, before: Position) -> Position:
    """Return the position that a frame records. It is unchanged if time caused the last event."""
    if isinstance(frame, ReceivedBatch):
        return before
    source = frame.transfers if isinstance(frame, DecidedBatch) else frame.sources[-1]
    if not source.sender_id:
        return before
    return Position(frame.command_sequence, source.sender_id, source.first_number)
