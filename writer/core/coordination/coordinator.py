"""The coordinator's rules: it drives the transfers that partitions can't settle alone.

A protocol's table lists the steps to request in each stage; the coordinator moves no money itself.
Every response that changes the phase is an event in its journal, so after a crash it resends
exactly the steps it was waiting for.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import DESTINATION_TRANSFERS_MAX, DUE_EVENTS_MAX, STEP_RESPONSE_TICKS_MAX
from contracts.messages.commands import Caller, CloseTimestamp
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    EpochOpened,
    Event,
    FormatRaised,
    StepResponseRecorded,
    TimestampClosed,
)
from contracts.messages.steps import Acknowledgement, Coordinate, StepResponse, TakeStep
from contracts.partitions import COORDINATOR
from contracts.postings import account_of
from contracts.protocols import PROTOCOLS
from contracts.protocols.lifecycle import Phase
from contracts.rejections import Rejection
from contracts.slot_map import SlotMap
from writer.core.accounts.idempotency import HasContent, IdempotencyStore
from writer.core.accounts.keys import content_of, key_of
from writer.core.occupancy import Occupancy
from writer.core.resends import count_tick
from writer.core.rules import Awaits, Message, Outgoing


class CoordinatedTransfer(Struct, array_like=True):
    """A transfer that the coordinator drives."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    memo: str
    coordination: Coordination
    begun_at_ms: int
    phase: Phase
    reason: Rejection | None = None
    """Why the transfer is being aborted."""
    ticks: int = 0
    """Ticks since the last progress. Not derived from events."""


class Coordinator:
    """The coordinator's rules, and the state derived from its events.

    The machine runs it like a `writer.core.partition.PartitionRules`, whose interface it has.
    """

    def __init__(self, slots: SlotMap) -> None:
        self._slots = slots
        self.outcomes = IdempotencyStore()
        self.running: dict[IdempotencyKey, CoordinatedTransfer] = {}
        """Unfinished transfers, the oldest first."""
        self._occupancy = defaultdict[int, Occupancy](lambda: Occupancy(DESTINATION_TRANSFERS_MAX))
        """Counts the same transfers by caller, for each payee's partition. Only the leader that
        began a transfer knows its caller, so a replayed one counts for the unknown caller "".
        """
        self.unlocked: list[int] = []
        """Always empty, because the coordinator has no accounts to lock."""
        self.woken: list[Awaits] = []
        """Always empty, because no message waits for a settlement here."""
        self._overdue: dict[IdempotencyKey, None] = {}
        """Timed-out transfers, to abort once a commit group has room. Not derived from events."""

    @property
    def unfinished_count(self) -> int:
        """Number of transfers that the coordinator drives."""
        return len(self.running)

    @property
    def needs_ticks(self) -> bool:
        """Whether any transfer may have to be resent or timed out."""
        return bool(self.running)

    @property
    def oldest_started_at_ms(self) -> int:
        """When the oldest unfinished transfer was begun, Unix ms; 0 if there is none."""
        oldest = next(iter(self.running.values()), None)
        return 0 if oldest is None else oldest.begun_at_ms

    def has_all_splits(self, _number: int, _slots: SlotMap) -> bool:
        """Return True, because the coordinator is never split."""
        return True

    def may_expire_holds(self, _at_ms: int) -> bool:
        """Return False, because the coordinator has no holds."""
        return False

    def due(self, _at_ms: int) -> list[Event]:
        """Return the events that abort transfers which waited too long for a try or a vote."""
        return [CoordinationTimedOut(*key) for key in islice(self._overdue, DUE_EVENTS_MAX)]

    def keys(self, message: Message) -> list[bytes]:
        """Return the fingerprints of the idempotency keys that deciding a message may look up."""
        if type(message) is not Coordinate:
            return []
        return [self.outcomes.fingerprint(*key_of(message))]

    def decide(self, message: Message) -> Event | None:
        """Return the event that a message causes; None if it changes nothing."""
        match message:
            case Coordinate():
                key = key_of(message)
                if key in self.running or self.outcomes.find(*key) is not None:
                    return None  # a duplicate
                if not self._occupancy_of(message).has_room(message.caller_name):
                    return None  # the payer's partition will resend it
                return CoordinationBegun(*content_of(message), message.coordination, message.memo)
            case StepResponse():
                return self._decide_response(message)
            case CloseTimestamp():
                return TimestampClosed()
            case _:
                return None  # it is for an account partition, or the machine handles it

    def _decide_response(self, response: StepResponse) -> Event | None:
        """Return the event for a response, or None if it is no longer awaited."""
        key = key_of(response)
        running = self.running.get(key)
        if running is None or _phase_after(running, response) is None:
            return None
        return StepResponseRecorded(*key, response.step, response.reason)

    def decide_settlement(self, _ack: Acknowledgement) -> list[Event]:
        """Return no events, because the coordinator has no outbox to settle."""
        return []

    def complete_settled(self) -> None:
        """Do nothing, because the coordinator has no outbox."""

    def allows(self, _caller: Caller, _event: Event) -> bool:
        """Return True, because the payer's partition has checked the caller."""
        return True

    def evolve(self, event: Event, sequence: int, at_ms: int) -> None:
        """Apply an event to the state. This never rejects."""
        match event:
            case EpochOpened():
                self.outcomes.set_key(event.fingerprint_key)
            case FormatRaised() | TimestampClosed():
                pass
            case CoordinationBegun():
                self._begin(event, at_ms)
            case StepResponseRecorded():
                running = self.running[key_of(event)]
                running.reason = running.reason or event.reason  # the first reason stays
                self._enter(running, _phase_after(running, event), sequence)
            case CoordinationTimedOut():
                running = self.running[key_of(event)]
                running.reason = running.reason or Rejection.COORDINATION_TIMED_OUT
                phase = PROTOCOLS[running.coordination].timed_out(running.phase)
                self._enter(running, phase, sequence)
            case _:
                raise AssertionError("an account partition's event in the coordinator's journal")

    def _begin(self, event: CoordinationBegun, at_ms: int) -> None:
        protocol = PROTOCOLS[event.coordination]
        phase = protocol.first_phase(event.from_account_id, event.to_account_id)
        running = CoordinatedTransfer(
            *content_of(event), event.memo, event.coordination, at_ms, phase
        )
        self.running[key_of(event)] = running
        self._occupancy_of(event).add(key_of(event), "")  # on the leader, `after` names the caller

    def _enter(self, running: CoordinatedTransfer, phase: Phase | None, sequence: int) -> None:
        """Go to the next phase. A phase that awaits no response ends the transfer."""
        assert phase is not None, "an event leads to another phase"
        key = key_of(running)
        running.phase = phase
        running.ticks = 0
        self._overdue.pop(key, None)
        if not phase.awaited:
            del self.running[key]
            self._occupancy_of(running).remove(key)
            self.outcomes.insert(running, sequence, running.reason)

    def after(self, message: Message | None, event: Event | None) -> Iterable[Outgoing]:
        """Return the steps to request once an evolved event is durable."""
        if isinstance(message, Coordinate) and isinstance(event, CoordinationBegun):
            self._occupancy_of(message).add(key_of(message), message.caller_name)
        if not isinstance(event, CoordinationBegun | StepResponseRecorded | CoordinationTimedOut):
            return ()
        running = self.running.get(key_of(event))
        if running is None:
            return ()  # the event has ended the transfer
        if _is_stage_partly_done(running):
            return ()  # the stage's other step has been requested already
        return self._requests_of([running])

    def acknowledgements(self, _sequence: int) -> list[Outgoing]:
        """Return no messages, because the coordinator receives no credits."""
        return []

    def pending_requests(self) -> Iterable[Outgoing]:
        """Return every request that the partitions have yet to respond to."""
        return self._requests_of(self.running.values())

    def check(self) -> None:
        """Do nothing, because the coordinator has no money to check."""

    def dump_state(self) -> Iterator[bytes]:
        """Return the state as lazily encoded chunks. Transfers are mutable, so they are copied."""
        running = [replace(transfer, ticks=0) for transfer in self.running.values()]
        return chain([self.outcomes.dump_state()], map(msgpack.encode, [running]))

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore the output of `dump_state` into a fresh coordinator."""
        self.outcomes.load_state(next(chunks))
        for running in msgpack.decode(next(chunks), type=list[CoordinatedTransfer]):
            self.running[key_of(running)] = running
            self._occupancy_of(running).add(key_of(running), "")

    def _occupancy_of(self, transfer: HasContent) -> Occupancy:
        return self._occupancy[self._slots.partition_of(transfer.to_account_id)]

    def tick(self) -> list[Outgoing]:
        """Count a tick, mark the transfers that have timed out, and return the overdue requests."""
        to_resend = [running for running in self.running.values() if count_tick(running)]
        for key, running in self.running.items():
            is_late = running.ticks >= STEP_RESPONSE_TICKS_MAX
            # `timed_out` returns the phase after a timeout, or None if this phase never times out.
            if is_late and PROTOCOLS[running.coordination].timed_out(running.phase):
                self._overdue[key] = None
        return self._requests_of(to_resend)

    def _requests_of(self, waiting: Iterable[CoordinatedTransfer]) -> list[Outgoing]:
        """Return requests for all steps that transfers wait for."""
        return [
            self._request(transfer, step) for transfer in waiting for step in transfer.phase.awaited
        ]

    def _request(self, running: CoordinatedTransfer, step: Step) -> Outgoing:
        caller = self._occupancy_of(running).caller_of(key_of(running))
        request = TakeStep(
            step, *content_of(running), COORDINATOR, running.reason, running.memo, caller
        )
        return Outgoing(self._slots.partition_of(account_of(request)), request)


def _phase_after(
    running: CoordinatedTransfer, response: StepResponse | StepResponseRecorded
) -> Phase | None:
    """Return the phase after a response, or None if it is no longer awaited."""
    protocol = PROTOCOLS[running.coordination]
    return protocol.after_response(running.phase, response.step, is_taken=response.reason is None)


def _is_stage_partly_done(running: CoordinatedTransfer) -> bool:
    """Return whether some steps of a transfer's current stage have had their response."""
    phase = running.phase
    stage = PROTOCOLS[running.coordination].stages[phase.stage]
    return phase.awaited != stage.steps
