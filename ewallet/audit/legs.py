"""Checks that the two legs of a transfer agree: orchestration, TCC, 2PC and early choreography.

The coordinator's journal is not needed for this, because it moves no money.
"""

from collections import Counter
from typing import Final

from msgspec import Struct

from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.messages.events import StepRejected, StepTaken, TransferFinished, TransferStarted
from contracts.slot_map import SlotMap
from ewallet.audit.content import Content, content_of, describe
from ewallet.audit.findings import MissingCauseError, ViolationError

_Steps = tuple[Step, ...]
_StepEvent = StepTaken | StepRejected | TransferFinished

_PAYER_PATHS: Final[dict[Coordination, set[_Steps]]] = {
    Coordination.CHOREOGRAPHY: {(Step.COMPLETE,), (Step.REFUND,)},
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
"""Every whole series of steps that a leg can take. A leg may also reject its first step."""
_PAYEE_PATHS: Final[dict[Coordination, set[_Steps]]] = {
    Coordination.CHOREOGRAPHY: {(Step.CREDIT,)},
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
_FIRST_CREDITS: Final = frozenset({Step.CREDIT, Step.TRY_CREDIT, Step.PREPARE_CREDIT})
_PAYING: Final = frozenset({Step.CREDIT, Step.CONFIRM_CREDIT, Step.COMMIT_CREDIT})
_COMPLETING: Final = frozenset({Step.COMPLETE, Step.COMMIT_DEBIT})


class Transfer(Struct):
    """A transfer of which at least one leg may take further steps."""

    content: Content
    coordination: Coordination
    payer_steps: _Steps = ()
    payee_steps: _Steps = ()
    is_payer_done: bool = False
    is_payee_done: bool = False
    is_paid: bool = False

    @property
    def is_debited(self) -> bool:
        """Whether the amount has left the payer, who has not learned the outcome."""
        return not self.is_payer_done and (
            self.coordination is Coordination.CHOREOGRAPHY
            or self.payer_steps[-1:] in {(Step.DEBIT,), (Step.CONFIRM_DEBIT,)}
        )

    @property
    def is_prepared(self) -> bool:
        """Whether the payer's leg has voted yes, and has not learned the outcome."""
        return not self.is_payer_done and self.payer_steps == (Step.PREPARE_DEBIT,)


class Legs:
    """The transfers in flight. Methods that take an event raise ViolationError."""

    def __init__(self, slots: SlotMap) -> None:
        self._slots = slots
        self._transfers: dict[IdempotencyKey, Transfer] = {}

    def in_transit_minor(self) -> Counter[str]:
        """Return, by currency, what was debited minus what was credited."""
        sums = Counter[str]()
        for each in self._transfers.values():
            units = each.is_debited - each.is_paid
            sums[each.content.currency] += units * each.content.amount_minor
        return sums

    def start(self, event: TransferStarted) -> None:
        """Begin a transfer."""
        key, content = (event.from_account_id, event.transaction_id), content_of(event)
        if key in self._transfers:
            raise ViolationError("idempotency", f"{describe(content)} has already started")
        if event.coordination not in _PAYER_PATHS:
            raise ViolationError("protocol", f"{describe(content)} has no commit protocol")
        self._transfers[key] = Transfer(content, event.coordination)

    def step(self, partition: int, event: _StepEvent) -> Transfer:
        """Advance a partition's leg, and return its transfer."""
        key = event.from_account_id, event.transaction_id
        transfer = self._transfers.get(key)
        rule = "credit" if event.step in _PAYING else "protocol"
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
        if own != partition or not advance(transfer, event):
            raise ViolationError(rule, _impossible(event, transfer.content, steps))
        if transfer.is_payer_done and transfer.is_payee_done:
            del self._transfers[key]
        return transfer


def _impossible(event: _StepEvent, content: Content, steps: _Steps) -> str:
    taken = ", ".join(step.name for step in steps) or "the start"
    return f"{event.step.name} of {describe(content)} is impossible here after only {taken}"


def _is_early(transfer: Transfer, event: _StepEvent) -> bool:
    """Return whether a step needs one that the other leg may still take."""
    if event.step in _PAYING and isinstance(event, StepTaken):
        return not (transfer.is_payer_done or transfer.is_debited or transfer.is_prepared)
    return (event.step in _COMPLETING or event.step is Step.REFUND) and not transfer.is_payee_done


def _advance_payee(transfer: Transfer, event: _StepEvent) -> bool:
    """Record a step of the payee's leg, and return whether it is allowed."""
    paths = _PAYEE_PATHS[transfer.coordination]
    steps = transfer.payee_steps = (*transfer.payee_steps, event.step)
    if transfer.is_payee_done or isinstance(event, TransferFinished) or not _begins(steps, paths):
        return False
    if isinstance(event, StepRejected):
        transfer.is_payee_done = True
        return event.step in _FIRST_CREDITS
    transfer.is_payee_done, transfer.is_paid = steps in paths, event.step in _PAYING
    return not transfer.is_paid or transfer.is_debited or transfer.is_prepared


def _advance_payer(transfer: Transfer, event: _StepEvent) -> bool:
    """Record a step of the payer's leg, and return whether it is allowed."""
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
