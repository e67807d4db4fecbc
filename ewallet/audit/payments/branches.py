"""Checks that the two branches of a transfer agree: orchestration, TCC and 2PC.

The coordinator moves no money, but a restored wallet acts on its journal. So each step must
have been requested there, and each response recorded there must be what a branch did. Only this
part uses the wallet's own tables; the steps that move money are stated again here.
"""

from collections import Counter
from typing import Final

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
from contracts.partitions import COORDINATOR
from contracts.protocols import ABORTING_STEPS, PROTOCOLS
from contracts.protocols.lifecycle import Phase
from contracts.slot_map import SlotMap
from ewallet.audit.context import Context
from ewallet.audit.findings import MissingCauseError, ViolationError
from ewallet.audit.payments.content import Content, content_of, describe

_Steps = tuple[Step, ...]
_StepEvent = StepTaken | StepRejected | TransferFinished

_PAYER_PATHS: Final[dict[Coordination, set[_Steps]]] = {
    Coordination.ORCHESTRATION: {(Step.DEBIT, Step.COMPLETE), (Step.DEBIT, Step.REFUND)},
    Coordination.TCC: {
        (Step.TRY_DEBIT, Step.CONFIRM_DEBIT, Step.COMPLETE),
        (Step.TRY_DEBIT, Step.CANCEL_DEBIT),
        (Step.TRY_DEBIT, Step.EXPIRE_DEBIT),
        (Step.CANCEL_DEBIT,),
    },
    Coordination.TWO_PHASE_COMMIT: {
        (Step.PREPARE_DEBIT, Step.COMMIT_DEBIT),
        (Step.PREPARE_DEBIT, Step.ABORT_DEBIT),
        (Step.ABORT_DEBIT,),
    },
}
"""Every whole series of steps that a branch can take. A branch may also reject its first step."""
_PAYEE_PATHS: Final[dict[Coordination, set[_Steps]]] = {
    Coordination.ORCHESTRATION: {(Step.CREDIT,)},
    Coordination.TCC: {
        (Step.TRY_CREDIT, Step.CONFIRM_CREDIT),
        (Step.TRY_CREDIT, Step.CANCEL_CREDIT),
        (Step.CANCEL_CREDIT,),
    },
    Coordination.TWO_PHASE_COMMIT: {
        (Step.PREPARE_CREDIT, Step.COMMIT_CREDIT),
        (Step.PREPARE_CREDIT, Step.ABORT_CREDIT),
        (Step.ABORT_CREDIT,),
    },
}
FIRST_DEBITS: Final = frozenset({Step.DEBIT, Step.TRY_DEBIT, Step.PREPARE_DEBIT})
FIRST_CREDITS: Final = frozenset({Step.CREDIT, Step.TRY_CREDIT, Step.PREPARE_CREDIT})
PAYING: Final = frozenset({Step.CREDIT, Step.CONFIRM_CREDIT, Step.COMMIT_CREDIT})
_COMPLETING: Final = frozenset({Step.COMPLETE, Step.COMMIT_DEBIT})


class Transfer(Struct):
    """A transfer of which a branch, or the coordinator, may take further steps."""

    content: Content
    coordination: Coordination
    started_ms: int
    steps_ms: dict[Step, int] = field(default_factory=dict)
    payer_steps: _Steps = ()
    payee_steps: _Steps = ()
    is_payer_done: bool = False
    is_payee_done: bool = False
    is_paid: bool = False
    phase: Phase | None = None
    """The coordinator's progress; None until it has begun."""
    requested_ms: dict[Step, int] = field(default_factory=dict)
    """When the coordinator first requested each step."""

    @property
    def is_in_flight(self) -> bool:
        """Whether anyone awaits a step. A payee that has never heard of the transfer doesn't."""
        is_payee_open = bool(self.payee_steps) and not self.is_payee_done
        return not self.is_payer_done or is_payee_open or bool(self.phase and self.phase.awaited)

    @property
    def is_debited(self) -> bool:
        """Whether the amount has left the payer, who has not learned the outcome."""
        has_paid = self.payer_steps[-1:] in {(Step.DEBIT,), (Step.CONFIRM_DEBIT,)}
        return has_paid and not self.is_payer_done

    @property
    def is_prepared(self) -> bool:
        """Whether the payer's branch has voted yes, and has not learned the outcome."""
        return not self.is_payer_done and self.payer_steps == (Step.PREPARE_DEBIT,)


class Branches:
    """The transfers in flight. Methods that take an event raise ViolationError."""

    def __init__(self, slots: SlotMap) -> None:
        self._slots = slots
        self._transfers: dict[IdempotencyKey, Transfer] = {}

    def in_transit_minor(self) -> Counter[str]:
        """Return, by currency, what was debited minus what was credited."""
        sums = Counter[str]()
        for each in self._transfers.values():
            units = 0 if each.is_payer_done else each.is_debited - each.is_paid
            sums[each.content.currency] += units * each.content.amount_minor
        return sums

    def in_flight_count(self) -> int:
        """Return the number of transfers that a branch or the coordinator has yet to finish."""
        return sum(each.is_in_flight for each in self._transfers.values())

    def start(self, at: Context, event: TransferStarted) -> None:
        """Begin a transfer."""
        key, content = (event.from_account_id, event.transaction_id), content_of(event)
        if key in self._transfers:
            raise ViolationError("idempotency", f"{describe(content)} has already started")
        if event.coordination not in _PAYER_PATHS:
            raise ViolationError("protocol", f"{describe(content)} has no coordinated protocol")
        self._transfers[key] = Transfer(content, event.coordination, at.frame_ms)

    def step(self, at: Context, event: _StepEvent) -> Transfer:
        """Advance a partition's branch, and return its transfer."""
        key = event.from_account_id, event.transaction_id
        transfer = self._transfers.get(key)
        rule = "credit" if event.step in PAYING else "protocol"
        if transfer is None:
            detail = f"{event.step.name} of {key[1]} from {key[0]} has no debit in flight"
            raise MissingCauseError(self._slots.partition_of(key[0]), rule, detail)
        if not isinstance(event, TransferFinished) and content_of(event) != transfer.content:
            raise ViolationError(
                rule,
                f"{event.step.name} of {describe(content_of(event))} differs from the transfer"
                f" that started, {describe(transfer.content)}",
            )
        own, other = map(self._slots.partition_of, transfer.content[:2])
        advance = _advance_payer
        if event.step in CREDIT_STEPS:
            own, other, advance = other, own, _advance_payee
        steps = (*transfer.payer_steps, *transfer.payee_steps)
        if _is_early(transfer, event):
            raise MissingCauseError(other, rule, _impossible(event, transfer.content, steps))
        is_requested = event.step is not Step.EXPIRE_DEBIT
        if is_requested and event.step not in transfer.requested_ms:
            detail = f"the coordinator did not request {event.step.name} of {key[1]} from {key[0]}"
            raise MissingCauseError(COORDINATOR, rule, detail)
        if own != at.partition or not advance(transfer, event):
            raise ViolationError(rule, _impossible(event, transfer.content, steps))
        if is_requested:
            at.check_after(transfer.requested_ms[event.step], COORDINATOR)
        transfer.steps_ms[event.step] = at.frame_ms
        self._forget_if_done(transfer)
        return transfer

    def _forget_if_done(self, transfer: Transfer) -> None:
        is_awaited = transfer.phase is not None and transfer.phase.awaited
        if transfer.is_payer_done and transfer.is_payee_done and not is_awaited:
            del self._transfers[transfer.content.from_account_id, transfer.content.transaction_id]

    # --- the coordinator's journal ---

    def coordinate(self, at: Context, event: CoordinationBegun) -> None:
        """Match the beginning of a coordination with the start of its transfer."""
        content, partition = content_of(event), self._slots.partition_of(event.from_account_id)
        transfer = self._transfers.get((event.from_account_id, event.transaction_id))
        detail = f"the coordinator begins {describe(content)}, which its payer did not ask for"
        if transfer is None:
            raise MissingCauseError(partition, "protocol", detail)
        is_same = (content, event.coordination) == (transfer.content, transfer.coordination)
        if not is_same or transfer.phase is not None:
            raise ViolationError("protocol", detail)
        at.check_after(transfer.started_ms, partition)
        self._enter(at, transfer, PROTOCOLS[event.coordination].first_phase(*content[:2]))

    def record(self, at: Context, event: StepResponseRecorded | CoordinationTimedOut) -> None:
        """Check a timeout, or match a response with what the branch did."""
        transfer = self._transfers.get((event.from_account_id, event.transaction_id))
        phase = None if transfer is None else _phase_after(transfer, event)
        name = f"{event.transaction_id} from {event.from_account_id}"
        if transfer is None or phase is None:
            raise ViolationError("protocol", f"the coordinator does not await this for {name}")
        if isinstance(event, StepResponseRecorded):
            payer, payee = transfer.content[:2]
            partition = self._slots.partition_of(payee if event.step in CREDIT_STEPS else payer)
            if (cause := _reported_by(transfer, event)) is None:
                outcome = "taken" if event.reason is None else "rejected"
                detail = f"{event.step.name} of {name} is recorded as {outcome}, but was not"
                raise MissingCauseError(partition, "protocol", detail)
            at.check_after(transfer.steps_ms[cause], partition)
        self._enter(at, transfer, phase)

    def _enter(self, at: Context, transfer: Transfer, phase: Phase) -> None:
        transfer.phase = phase
        for step in phase.awaited:
            transfer.requested_ms.setdefault(step, at.frame_ms)
        self._forget_if_done(transfer)


def _phase_after(
    transfer: Transfer, event: StepResponseRecorded | CoordinationTimedOut
) -> Phase | None:
    """Return the coordinator's next phase, or None if it can't have recorded this event."""
    protocol, phase = PROTOCOLS[transfer.coordination], transfer.phase
    if phase is None or not phase.awaited:
        return None
    if isinstance(event, CoordinationTimedOut):
        return protocol.timed_out(phase)
    return protocol.after_response(phase, event.step, is_taken=event.reason is None)


def _reported_by(transfer: Transfer, response: StepResponseRecorded) -> Step | None:
    """Return the branch's step that justifies a response, or None if it has taken none."""
    steps, is_done = transfer.payer_steps, transfer.is_payer_done
    if response.step in CREDIT_STEPS:
        steps, is_done = transfer.payee_steps, transfer.is_payee_done
    has_failed = is_done and not transfer.is_paid
    if response.reason is not None or response.step in ABORTING_STEPS:
        return steps[-1] if has_failed and steps else None  # a failed branch needs no step to abort
    was_rejected = has_failed and steps == (response.step,)
    return response.step if response.step in steps and not was_rejected else None


def _impossible(event: _StepEvent, content: Content, steps: _Steps) -> str:
    taken = ", ".join(step.name for step in steps) or "the start"
    return f"{event.step.name} of {describe(content)} is impossible here after only {taken}"


def _is_early(transfer: Transfer, event: _StepEvent) -> bool:
    """Return whether a step needs one that the other branch may still take."""
    if event.step in PAYING and isinstance(event, StepTaken):
        return not (transfer.is_payer_done or transfer.is_debited or transfer.is_prepared)
    return (event.step in _COMPLETING or event.step is Step.REFUND) and not transfer.is_payee_done


def _advance_payee(transfer: Transfer, event: _StepEvent) -> bool:
    """Record a step of the payee's branch, and return whether it is allowed."""
    paths = _PAYEE_PATHS[transfer.coordination]
    steps = transfer.payee_steps = (*transfer.payee_steps, event.step)
    if transfer.is_payee_done or isinstance(event, TransferFinished) or not _begins(steps, paths):
        return False
    if isinstance(event, StepRejected):
        transfer.is_payee_done = True
        return event.step in FIRST_CREDITS
    transfer.is_payee_done, transfer.is_paid = steps in paths, event.step in PAYING
    return not transfer.is_paid or transfer.is_debited or transfer.is_prepared


def _advance_payer(transfer: Transfer, event: _StepEvent) -> bool:
    """Record a step of the payer's branch, and return whether it is allowed."""
    paths = _PAYER_PATHS[transfer.coordination]
    steps = transfer.payer_steps = (*transfer.payer_steps, event.step)
    if transfer.is_payer_done or isinstance(event, StepRejected) or not _begins(steps, paths):
        return False
    if isinstance(event, StepTaken):
        return steps not in paths
    transfer.is_payer_done = True
    transfer.is_payee_done |= event.step is Step.DEBIT  # the payee never hears of it
    agrees = (event.step in _COMPLETING) == transfer.is_paid == (event.reason is None)
    return agrees and (steps in paths or event.step in FIRST_DEBITS)


def _begins(steps: _Steps, paths: set[_Steps]) -> bool:
    return any(path[: len(steps)] == steps for path in paths)
