"""A consistent cut: journal prefixes that together form a reachable state of the wallet. Pure.

Arbitrary prefixes are not enough: restoring the payee's credit without the payer's debit would
create money. A consistent cut contains the cause of each of its events (Chandy and Lamport,
"Distributed Snapshots", 1985). It is the state left behind if all processes crash at once and all
in-flight messages are lost, and every commit protocol recovers from that.

Only messages between partitions link the events of two journals, and a partition sends one only
after its cause is durable. A frame can therefore be added once the cut has the cause of each of its
events: the event that requested it, or that it responds to. The protocol tables define the causes
of steps, and `outboxes.py` those of credits and settlements.
"""

from collections.abc import Iterator
from typing import Final, get_args

from msgspec import Struct, field

from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    StepRejected,
    StepResponseRecorded,
    StepTaken,
    TransferFinished,
    TransferStarted,
)
from contracts.messages.frames import EventFrame, JournalFrame
from contracts.protocols import ABORTING_STEPS, MOVES, PROTOCOLS
from contracts.protocols.lifecycle import FINAL, Phase
from ewallet.backup.outboxes import Outboxes

_CoordinatorEvent = CoordinationBegun | StepResponseRecorded | CoordinationTimedOut
_CrossPartitionEvent = (
    TransferStarted | TransferFinished | StepTaken | StepRejected | _CoordinatorEvent
)
"""An event of a transfer that takes steps."""
_CROSS_PARTITION: Final = frozenset(get_args(_CrossPartitionEvent))

_ENDS_PAYEE: Final = frozenset(
    step for (_, step), move in MOVES.items() if step in CREDIT_STEPS and move.to in FINAL
)
"""Steps that always finish the payee's leg."""


class InconsistentJournalsError(Exception):
    """The journals hold an impossible sequence of events for the transfer in the message."""


class _Transfer(Struct):
    """The state of an unfinished cross-partition transfer within the cut."""

    coordination: Coordination
    phase: Phase | None = None
    """The coordinator's phase."""
    requested: set[Step] = field(default_factory=set)
    """Steps that the coordinator has requested so far."""
    taken: set[Step] = field(default_factory=set)
    is_payer_done: bool = False
    """Whether the payer's leg has finished."""
    is_payee_done: bool = False


class Cut:
    """A cut that grows frame by frame and is consistent after each one.

    It tracks only unfinished transfers, because finished ones get no further events.
    """

    def __init__(self) -> None:
        self._transfers: dict[IdempotencyKey, _Transfer] = {}
        self._outboxes = Outboxes()

    @property
    def unfinished_count(self) -> int:
        """The number of cross-partition transfers that started in the cut but did not finish."""
        return len(self._transfers) + self._outboxes.unsettled_count

    def missing(self, partition: int, frame: JournalFrame) -> str | None:
        """Describe an event whose cause is not in the cut, or return None if there is none.

        The frame must be the next one in its journal. A cause is never in the same frame, because a
        partition waits for an event to be durable before it sends a message.
        """
        lacking = (event for event in _cross_partition_events(frame) if not self._has_cause(event))
        if (event := next(lacking, None)) is not None:
            return f"{_describe(event)} lacks its cause"
        return self._outboxes.missing(partition, frame)

    def add(self, partition: int, frame: JournalFrame) -> None:
        """Add a frame whose causes are all in the cut. Raise InconsistentJournalsError."""
        self._outboxes.add(partition, frame)
        for event in _cross_partition_events(frame):
            self._apply(event)

    def _has_cause(self, event: _CrossPartitionEvent) -> bool:
        """Return whether the cut has the event that requested this one, or that it responds to."""
        transfer = self._transfers.get(_key_of(event))
        if transfer is None:
            return isinstance(event, TransferStarted)
        is_choreography = transfer.coordination is Coordination.CHOREOGRAPHY
        match event:
            case StepResponseRecorded(step=step):  # a finished leg responds to any step
                is_of_payee = step in CREDIT_STEPS
                is_done = transfer.is_payee_done if is_of_payee else transfer.is_payer_done
                return is_done or (event.reason is None and step in transfer.taken)
            case TransferFinished(step=step) if step is not Step.EXPIRE_DEBIT:
                if not is_choreography:
                    return step in transfer.requested
                is_rejected = event.reason is not None
                return transfer.is_payee_done if is_rejected else Step.CREDIT in transfer.taken
            case StepTaken() | StepRejected():
                return is_choreography or event.step in transfer.requested
            case _:
                return True

    def _apply(self, event: _CrossPartitionEvent) -> None:
        if isinstance(event, TransferStarted):
            self._transfers[_key_of(event)] = _Transfer(event.coordination)
            return
        transfer = self._transfers[_key_of(event)]
        match event:
            case StepTaken():
                transfer.taken.add(event.step)
                transfer.is_payee_done |= event.step in _ENDS_PAYEE
            case StepRejected():
                transfer.is_payee_done = True
            case TransferFinished():
                transfer.is_payer_done = True
                if event.reason is None or event.step in ABORTING_STEPS:
                    transfer.taken.add(event.step)
                if transfer.coordination is Coordination.CHOREOGRAPHY:
                    del self._transfers[_key_of(event)]
            case _:
                phase = transfer.phase = _next_phase(transfer, event)
                transfer.requested.update(phase.awaited)
                if not phase.awaited:
                    del self._transfers[_key_of(event)]


def _next_phase(transfer: _Transfer, event: _CoordinatorEvent) -> Phase:
    """Return the coordinator's phase after an event. Raise InconsistentJournalsError."""
    protocol, phase = PROTOCOLS[transfer.coordination], transfer.phase
    successor = None
    if isinstance(event, CoordinationBegun):
        successor = (
            protocol.first_phase(event.from_account_id, event.to_account_id)
            if protocol.stages
            else None
        )
    elif phase is not None and isinstance(event, StepResponseRecorded):
        successor = protocol.after_response(phase, event.step, is_taken=event.reason is None)
    elif phase is not None:
        successor = protocol.timed_out(phase)
    if successor is None:
        raise InconsistentJournalsError(f"{_describe(event)} in a phase in which it can't happen")
    return successor


def _cross_partition_events(frame: JournalFrame) -> Iterator[_CrossPartitionEvent]:
    """Yield the events of transfers that take steps. Columnar frames have none."""
    events = frame.events if isinstance(frame, EventFrame) else ()
    return (event for event in events if type(event) in _CROSS_PARTITION)  # type: ignore[misc]  # quicker than isinstance


def _key_of(event: _CrossPartitionEvent) -> IdempotencyKey:
    return event.from_account_id, event.transaction_id


def _describe(event: _CrossPartitionEvent) -> str:
    return f"{type(event).__name__} of transfer {_key_of(event)}"
