"""The coordinator's rules: it drives the transfers that partitions can't settle alone.

The table of a transfer's way says which steps to ask for in which stage. The coordinator moves
no money itself. Every answer that leads to another phase is an event of its journal. After a crash
it therefore asks again for exactly the steps that it was waiting for.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import assert_never

from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import DUE_EVENTS_MAX, STEP_RESPONSE_TICKS_MAX
from contracts.messages.commands import Caller, ChangeAccount, CloseTimestamp, OpenAccount, Transfer
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    EpochOpened,
    Event,
    StepResponseRecorded,
)
from contracts.messages.steps import Coordinate, StepResponse, TakeStep, Tick
from contracts.partitions import COORDINATOR
from contracts.postings import account_of
from contracts.protocols import PROTOCOLS
from contracts.protocols.lifecycle import Phase
from contracts.rejections import Rejection
from contracts.slot_map import SlotMap
from writer.core.idempotency import Contents, IdempotencyStore
from writer.core.legs import (
    LANE_TRANSFERS_MAX,
    content_of,
    count_tick,
    key_of,
)
from writer.core.rules import Message, Outgoing


class Running(Struct, array_like=True):
    """A transfer that the coordinator drives."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reference: str
    coordination: Coordination
    begun_at_ms: int
    phase: Phase
    reason: Rejection | None = None
    """Why the transfer is being given up."""
    ticks: int = 0
    """Ticks since the last progress. Not made by events."""


class Coordinator:
    """The coordinator's rules, and the state that its events add up to."""

    def __init__(self, slots: SlotMap) -> None:
        self._slots = slots
        self.outcomes = IdempotencyStore()
        self.running: dict[IdempotencyKey, Running] = {}
        """Unfinished transfers, the oldest first."""
        self._lanes = Counter[int]()
        """The same transfers, counted by the payee's partition."""
        self.released: list[int] = []
        self._overdue: dict[IdempotencyKey, None] = {}
        """Transfers to give up as soon as there is room for the events. Not made by events."""

    @property
    def unfinished_count(self) -> int:
        """See Partition."""
        return len(self.running)

    @property
    def oldest_started_at_ms(self) -> int:
        """See Partition."""
        oldest = next(iter(self.running.values()), None)
        return 0 if oldest is None else oldest.begun_at_ms

    def due(self, _at_ms: int) -> list[Event]:
        """See Partition. Transfers that waited too long for a try or a vote are given up."""
        return [CoordinationTimedOut(*name) for name in islice(self._overdue, DUE_EVENTS_MAX)]

    def decide(self, message: Message) -> Event | None:
        """See Partition."""
        match message:
            case Coordinate():
                name = key_of(message)
                if name in self.running or self.outcomes.find(*name) is not None:
                    return None
                if self._lanes[self._payee(message)] >= LANE_TRANSFERS_MAX:
                    return None  # the payer's partition will ask again
                return CoordinationBegun(
                    *content_of(message), message.coordination, message.reference
                )
            case StepResponse():
                return self._decide_response(message)
            case (
                Transfer()
                | OpenAccount()
                | ChangeAccount()
                | CloseTimestamp()
                | TakeStep()
                | Tick()
            ):
                return None
            case _:
                assert_never(message)

    def _decide_response(self, response: StepResponse) -> Event | None:
        """Return the event of an answer, None if it is no longer awaited."""
        name = key_of(response)
        running = self.running.get(name)
        if running is None or _phase_after(running, response) is None:
            return None
        return StepResponseRecorded(*name, response.step, response.reason)

    def allows(self, _caller: Caller, _event: Event) -> bool:
        """See Partition. The payer's partition has checked the caller."""
        return True

    def evolve(self, event: Event, sequence: int, at_ms: int) -> None:
        """See Partition."""
        match event:
            case EpochOpened():
                self.outcomes.set_key(event.fingerprint_key)
            case CoordinationBegun():
                self._begin(event, at_ms)
            case StepResponseRecorded():
                running = self.running[key_of(event)]
                running.reason = running.reason or event.reason
                self._enter(running, _phase_after(running, event), sequence)
            case CoordinationTimedOut():
                running = self.running[key_of(event)]
                running.reason = running.reason or Rejection.COORDINATION_TIMED_OUT
                self._enter(
                    running, PROTOCOLS[running.coordination].timed_out(running.phase), sequence
                )
            case _:
                raise AssertionError("an event of a partition's journal")

    def _begin(self, event: CoordinationBegun, at_ms: int) -> None:
        phase = PROTOCOLS[event.coordination].begun(event.from_account_id, event.to_account_id)
        running = Running(*content_of(event), event.reference, event.coordination, at_ms, phase)
        self.running[key_of(event)] = running
        self._lanes[self._payee(event)] += 1

    def _enter(self, running: Running, phase: Phase | None, sequence: int) -> None:
        """Go to the next phase. The last one ends the transfer."""
        assert phase is not None, "an event leads to another phase"
        name = key_of(running)
        running.phase = phase
        running.ticks = 0
        self._overdue.pop(name, None)
        if not phase.awaited:
            del self.running[name]
            self._lanes[self._payee(running)] -= 1
            self.outcomes.remember(running, sequence, running.reason)

    def after(self, message: Message | None, event: Event | None) -> Iterable[Outgoing]:
        """See Partition."""
        if isinstance(event, CoordinationBegun | StepResponseRecorded | CoordinationTimedOut):
            running = self.running.get(key_of(event))
            # After the first of two answers, there is nothing new to ask for.
            return () if running is None or _is_half_answered(running) else self._ask([running])
        if isinstance(message, Tick):
            return self._tick()
        return ()

    def unanswered(self) -> Iterable[Outgoing]:
        """See Partition."""
        return self._ask(self.running.values())

    def check(self) -> None:
        """See Partition. The coordinator has no money to check."""

    def dump_state(self) -> Iterator[bytes]:
        """See Partition. Transfers are copied, because they change."""
        running = [replace(each, ticks=0) for each in self.running.values()]
        return chain([self.outcomes.dump_state()], map(msgpack.encode, [running]))

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """See Partition."""
        self.outcomes.load_state(next(chunks))
        for running in msgpack.decode(next(chunks), type=list[Running]):
            self.running[key_of(running)] = running
            self._lanes[self._payee(running)] += 1

    def _payee(self, transfer: Contents) -> int:
        return self._slots.partition_of(transfer.to_account_id)

    def _tick(self) -> list[Outgoing]:
        """Ask again for late answers, and note the transfers that waited too long."""
        asked_again = [running for running in self.running.values() if count_tick(running)]
        for name, running in self.running.items():
            is_late = running.ticks >= STEP_RESPONSE_TICKS_MAX
            if is_late and PROTOCOLS[running.coordination].timed_out(running.phase):
                self._overdue[name] = None
        return self._ask(asked_again)

    def _ask(self, waiting: Iterable[Running]) -> list[Outgoing]:
        """Return requests for all steps that transfers wait for."""
        return [self._request(each, step) for each in waiting for step in each.phase.awaited]

    def _request(self, running: Running, step: Step) -> Outgoing:
        request = TakeStep(
            step, *content_of(running), COORDINATOR, running.reason, running.reference
        )
        return Outgoing(self._slots.partition_of(account_of(request)), request)


def _phase_after(running: Running, response: StepResponse | StepResponseRecorded) -> Phase | None:
    """Return the phase after an answer, None if it is no longer awaited."""
    protocol = PROTOCOLS[running.coordination]
    return protocol.answered(running.phase, response.step, is_taken=response.reason is None)


def _is_half_answered(running: Running) -> bool:
    phase = running.phase
    return phase.awaited != PROTOCOLS[running.coordination].stages[phase.stage].steps
