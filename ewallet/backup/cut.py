"""A consistent cut: journal frames that together are a possible state of the wallet. Pure.

A prefix of each journal is not enough. With the payee's credit but without the payer's debit, a
restore would create money. A consistent cut holds the cause of every event in it (Chandy and
Lamport, "Distributed Snapshots", 1985). It equals the journals after all processes died at once and
all messages between them were lost. Every way of coordination continues from there.

Only steps connect the events of two journals, and a partition sends a step only after its cause is
durable. So a frame can be added as soon as the cut has the cause of each of its events: the event
that asked for it, or that it answers. The tables of the four ways name the causes.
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
from contracts.messages.frames import DecidedBatch, EventFrame
from contracts.protocols import GIVING_UP, MOVES, PROTOCOLS
from contracts.protocols.lifecycle import FINAL, Phase

_CoordinatorsEvent = CoordinationBegun | StepResponseRecorded | CoordinationTimedOut
_SharedEvent = TransferStarted | TransferFinished | StepTaken | StepRejected | _CoordinatorsEvent
"""An event of a transfer between partitions. No other event has its cause elsewhere."""
_SHARED: Final = frozenset(get_args(_SharedEvent))

_ENDS_PAYEE: Final = frozenset(
    step for (_, step), move in MOVES.items() if step in CREDIT_STEPS and move.to in FINAL
)
"""Steps that end the payee's side whenever they are taken."""


class InconsistentJournalsError(Exception):
    """The journals hold events of a transfer that no wallet writes. The message names them."""


class _Transfer(Struct):
    """An unfinished transfer between partitions, as far as it is in the cut."""

    coordination: Coordination
    phase: Phase | None = None
    """The coordinator's phase."""
    asked: set[Step] = field(default_factory=set)
    """Steps that the coordinator asked for so far."""
    taken: set[Step] = field(default_factory=set)
    is_payer_done: bool = False
    """Whether the payer's side has ended."""
    is_payee_done: bool = False


class Cut:
    """A cut that grows frame by frame, and is consistent after each.

    It needs memory for unfinished transfers only, because finished ones get no further events.
    """

    def __init__(self) -> None:
        self._transfers: dict[IdempotencyKey, _Transfer] = {}

    @property
    def unfinished_count(self) -> int:
        """Number of transfers between partitions that began in the cut and did not end."""
        return len(self._transfers)

    def missing(self, frame: EventFrame | DecidedBatch) -> str | None:
        """Say which event of a frame has no cause in the cut. None: the frame can be added.

        The frame is the next one of its journal. No cause is in the same frame, because a partition
        waits until an event is durable before it sends a step.
        """
        lacking = (event for event in _shared(frame) if not self._has_cause(event))
        return next((f"{_titled(event)} lacks its cause" for event in lacking), None)

    def add(self, frame: EventFrame | DecidedBatch) -> None:
        """Add a frame of which no cause is missing. Raise Contradiction."""
        for event in _shared(frame):
            self._apply(event)

    def _has_cause(self, event: _SharedEvent) -> bool:
        """Return whether the cut holds the event that asked for this one, or that it answers."""
        transfer = self._transfers.get(_named(event))
        if transfer is None:
            return isinstance(event, TransferStarted)
        is_choreography = transfer.coordination is Coordination.CHOREOGRAPHY
        match event:
            case StepResponseRecorded(step=step):  # a side that ended answers any step
                is_of_payee = step in CREDIT_STEPS
                is_done = transfer.is_payee_done if is_of_payee else transfer.is_payer_done
                return is_done or (event.reason is None and step in transfer.taken)
            case TransferFinished(step=step) if step is not Step.EXPIRE_DEBIT:
                if not is_choreography:
                    return step in transfer.asked
                is_rejected = event.reason is not None
                return transfer.is_payee_done if is_rejected else Step.CREDIT in transfer.taken
            case StepTaken() | StepRejected():
                return is_choreography or event.step in transfer.asked
            case _:
                return True

    def _apply(self, event: _SharedEvent) -> None:
        if isinstance(event, TransferStarted):
            self._transfers[_named(event)] = _Transfer(event.coordination)
            return
        transfer = self._transfers[_named(event)]
        match event:
            case StepTaken():
                transfer.taken.add(event.step)
                transfer.is_payee_done |= event.step in _ENDS_PAYEE
            case StepRejected():
                transfer.is_payee_done = True
            case TransferFinished():
                transfer.is_payer_done = True
                if event.reason is None or event.step in GIVING_UP:
                    transfer.taken.add(event.step)
                if transfer.coordination is Coordination.CHOREOGRAPHY:
                    del self._transfers[_named(event)]
            case _:
                phase = transfer.phase = _next_phase(transfer, event)
                transfer.asked.update(phase.awaited)
                if not phase.awaited:
                    del self._transfers[_named(event)]


def _next_phase(transfer: _Transfer, event: _CoordinatorsEvent) -> Phase:
    """Return the coordinator's phase after an event. Raise Contradiction."""
    protocol, phase = PROTOCOLS[transfer.coordination], transfer.phase
    consumer = None
    if isinstance(event, CoordinationBegun):
        consumer = (
            protocol.begun(event.from_account_id, event.to_account_id) if protocol.stages else None
        )
    elif phase is not None and isinstance(event, StepResponseRecorded):
        consumer = protocol.answered(phase, event.step, is_taken=event.reason is None)
    elif phase is not None:
        consumer = protocol.timed_out(phase)
    if consumer is None:
        raise InconsistentJournalsError(f"{_titled(event)} in a phase in which it can't happen")
    return consumer


def _shared(frame: EventFrame | DecidedBatch) -> Iterator[_SharedEvent]:
    """Yield the events of transfers between partitions. A list stays within its partition."""
    events = frame.events if isinstance(frame, EventFrame) else ()
    return (event for event in events if type(event) in _SHARED)  # type: ignore[misc]  # quicker than isinstance


def _named(event: _SharedEvent) -> IdempotencyKey:
    return event.from_account_id, event.transaction_id


def _titled(event: _SharedEvent) -> str:
    return f"{type(event).__name__} of transfer {_named(event)}"
