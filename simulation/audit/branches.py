"""Audits money movement: applies the start, steps and end of each transfer to the books.

Each event moves one branch of a transfer through a transition in `lifecycles`, which the books and
the coordinator's journal must permit at that point.
"""

from collections import Counter
from dataclasses import replace
from typing import Any

from contracts.coordination import COORDINATION_NAMES, CREDIT_STEPS, Coordination, Step
from contracts.messages.events import StepRejected, StepTaken, TransferFinished
from contracts.rejections import Rejection
from simulation.audit.books import Books, InvariantError, check
from simulation.audit.coordinator import Coordinations
from simulation.audit.journals import EventPosition
from simulation.audit.lifecycles import (
    CANCELS,
    ENDED,
    FIRST_STATES,
    FIRST_STEPS,
    PAYEE,
    PAYER,
    PROTOCOLS_OF_STEP,
    Effect,
)
from simulation.audit.phantoms import Phantoms
from simulation.audit.records import SHORTFALLS, AuditedStep, Content, Ending, Line, Need, Transfer
from simulation.cases import EMPTY_CANCEL, HOLD_EXPIRED, LIMITS, rejected

_PAID = Effect("paid", posted=-1)
_CREDITED = Effect("credited", posted=1)


class Branches:
    """Tracks both branches of every transfer."""

    def __init__(
        self,
        books: Books,
        coordinations: Coordinations,
        phantoms: Phantoms,
        cases: Counter[str],
    ) -> None:
        self._books = books
        self._coordinations = coordinations
        self._phantoms = phantoms
        self._cases = cases

    # --- begin and end ---

    def complete(self, content: Content, position: EventPosition) -> None:
        """Record a transfer within one partition."""
        transfer = self._known(Transfer(content))
        self._post(transfer, content[0], _PAID, position)
        self._post(transfer, content[1], _CREDITED, position)
        self._end(transfer, None, position)

    def reject(self, content: Content, reason: Rejection, position: EventPosition) -> None:
        """Record a transfer that was rejected before anything began."""
        self._end(self._known(Transfer(content)), reason, position)

    def start(self, content: Content, protocol: Coordination, position: EventPosition) -> Transfer:
        """Record the start of a cross-partition transfer, and return it."""
        transfer = self._known(Transfer(content, protocol))
        transfer.started_sequence, transfer.started_at_ms = position.sequence, position.at_ms
        effect = FIRST_STATES[protocol]
        transfer.payer = effect.to
        self._post(transfer, content[0], effect, position)
        self._count_in_transit(transfer, 0)
        _note_taken(transfer.payer_steps, None, position, None)
        return transfer

    def _known(self, transfer: Transfer) -> Transfer:
        check(not self._books.is_used(transfer.key), f"{transfer.key} begins twice")
        self._books.transfers[transfer.key] = transfer
        return transfer

    def _end(self, transfer: Transfer, reason: Rejection | None, position: EventPosition) -> None:
        check(transfer.ending is None, f"{transfer.key} has a second outcome")
        if reason in SHORTFALLS:
            need = Need(transfer.amount_minor, transfer.amount_minor)
            self._phantoms.lacked(*transfer.key, need, position.at_ms)
        if reason in LIMITS:
            self._cases[rejected("transfer", reason)] += 1
        balance = self._books.balance_minor(transfer.content[0])
        transfer.ending = Ending(
            position.sequence,
            position.at_ms,
            reason,
            balance,
            transfer.coordination,
            position.sequence,
        )
        what = "completed" if reason is None else reason.name.lower()
        self._books.outcomes[f"{COORDINATION_NAMES[transfer.coordination]}: {what}"] += 1

    # --- transfers through an outbox, which `Outboxes` has checked ---

    def receive(
        self, transfer: Transfer, reason: Rejection | None, position: EventPosition
    ) -> None:
        """Record a credit, or its rejection."""
        if reason is None:
            self._move_payee(transfer, Step.CREDIT, position)
        else:
            transfer.payee, transfer.payee_reason = "rejected", reason

    def refund(self, transfer: Transfer, position: EventPosition) -> None:
        """Record the refund of a rejected credit."""
        self._move_payer(transfer, Step.REFUND, position)
        _note_taken(transfer.payer_steps, Step.REFUND, position, transfer.payee_reason)
        self._end(transfer, transfer.payee_reason, position)

    def settle(
        self, transfer: Transfer, position: EventPosition, balance_minor: int, to_sequence: int
    ) -> None:
        """Complete a credited transfer. `balance_minor` is the payer's, just after the debit."""
        self._move_payer(transfer, Step.COMPLETE, position)
        _note_taken(transfer.payer_steps, Step.COMPLETE, position, None)
        self._end(transfer, None, position)
        assert transfer.ending is not None
        transfer.ending = replace(
            transfer.ending,
            sequence=transfer.started_sequence,
            balance_minor=balance_minor,
            to_sequence=to_sequence,
        )

    # --- events of steps ---

    def finished(self, event: TransferFinished, position: EventPosition) -> None:
        """Record the end of the payer's branch, and with it of the transfer."""
        transfer = self._started_transfer(event.from_account_id, event.transaction_id, event.step)
        check(transfer.ending is None, f"{transfer.key} ends twice")
        owner = self._books.partition_of(transfer.content[0])
        check(owner == position.partition, "it ended outside the payer's partition")
        if event.step in FIRST_STEPS:
            self._check_rejection(transfer, event.step, event.reason, position)
            check(transfer.payer == "started", f"rejected in state {transfer.payer}")
            transfer.payer = "kept"
        else:
            self._coordinations.check_ending(transfer, event, position)
            self._move_payer(transfer, event.step, position)
        check(transfer.payer in ENDED, "an outcome before the payer's branch has ended")
        check((transfer.payer == "paid") == (event.reason is None), "the reason does not match")
        _note_taken(transfer.payer_steps, event.step, position, event.reason)
        self._end(transfer, event.reason, position)

    def taken(self, event: StepTaken, position: EventPosition) -> None:
        """Record a step that doesn't end the payer's branch."""
        transfer = self._stepped(event, position)
        if event.step in FIRST_STEPS or event.step is Step.CREDIT:
            self._check_rejection(transfer, event.step, None, position)
        if event.step in CREDIT_STEPS:
            self._move_payee(transfer, event.step, position)
            _note_taken(transfer.payee_steps, event.step, position, None)
        else:
            self._move_payer(transfer, event.step, position)
            check(transfer.payer not in ENDED, "the payer's branch ended without an outcome")
            transfer.held_at_ms = position.at_ms
            _note_taken(transfer.payer_steps, event.step, position, None)

    def rejected(self, event: StepRejected, position: EventPosition) -> None:
        """Record that the payee's branch rejected its first step."""
        transfer = self._stepped(event, position)
        check(event.step in CREDIT_STEPS, "only the payee's branch rejects with this event")
        self._check_rejection(transfer, event.step, event.reason, position)
        check(transfer.payee == "absent", f"rejected in state {transfer.payee}")
        transfer.payee = "rejected"
        transfer.payee_reason = event.reason
        _note_taken(transfer.payee_steps, event.step, position, event.reason)

    def _stepped(self, event: StepTaken | StepRejected, position: EventPosition) -> Transfer:
        """Return the transfer of a step that this partition may take or reject now."""
        transfer = self._started_transfer(event.from_account_id, event.transaction_id, event.step)
        check(transfer.content == content_of(event), "the step's content differs")
        payer_id, payee_id = transfer.content[:2]
        account_id = payee_id if event.step in CREDIT_STEPS else payer_id
        owner = self._books.partition_of(account_id)
        check(owner == position.partition, "a step of another partition's account")
        self._coordinations.check_step(transfer, event.step)
        return transfer

    def _started_transfer(self, payer_id: str, transaction_id: str, step: Step) -> Transfer:
        transfer = self._books.transfers.get((payer_id, transaction_id))
        if transfer is None:
            raise InvariantError("a step of a transfer that was never started")
        check(transfer.coordination in PROTOCOLS_OF_STEP[step], "a step of another protocol")
        return transfer

    def _check_rejection(
        self, transfer: Transfer, step: Step, reason: Rejection | None, position: EventPosition
    ) -> None:
        """Check that a first step's rejection reason is exactly what the books predict."""
        is_credit = step in CREDIT_STEPS
        payer_id, payee_id = transfer.content[:2]
        if not is_credit or step is Step.PREPARE_CREDIT:  # other credits don't wait for a lock
            self._books.check_unlocked(payee_id if is_credit else payer_id, "a first step")
        expected = self._books.rejection(
            transfer.content, position.at_ms, reason, payer=not is_credit, payee=is_credit
        )
        check(reason is expected, f"expected {expected!r}")

    # --- moves ---

    def _move_payer(self, transfer: Transfer, step: Step, position: EventPosition) -> None:
        self._cases[EMPTY_CANCEL] += step in CANCELS and transfer.payer == "started"
        self._cases[HOLD_EXPIRED] += step is Step.EXPIRE_DEBIT
        effect = PAYER.get((transfer.payer, step))
        if effect is None:
            raise InvariantError(f"the payer's branch is {transfer.payer}")
        before, lock = transfer.in_transit_minor, transfer.payer == "locked"
        transfer.payer = effect.to
        self._move(transfer, transfer.content[0], effect, position, was_locked=lock)
        self._count_in_transit(transfer, before)

    def _move_payee(self, transfer: Transfer, step: Step, position: EventPosition) -> None:
        self._cases[EMPTY_CANCEL] += step in CANCELS and transfer.payee == "absent"
        effect = PAYEE.get((transfer.payee, step))
        if effect is None:
            raise InvariantError(f"the payee's branch is {transfer.payee}")
        before, lock = transfer.in_transit_minor, transfer.payee == "locked"
        transfer.payee = effect.to
        self._move(transfer, transfer.content[1], effect, position, was_locked=lock)
        self._count_in_transit(transfer, before)

    def _move(
        self,
        transfer: Transfer,
        account_id: str,
        effect: Effect,
        position: EventPosition,
        *,
        was_locked: bool,
    ) -> None:
        if was_locked:
            self._books.unlock(account_id, transfer)
        if account_id in self._books.accounts:  # otherwise it can only reject or cancel
            self._post(transfer, account_id, effect, position)
        if effect.to == "locked":
            self._books.lock(account_id, transfer)

    def _post(
        self, transfer: Transfer, account_id: str, effect: Effect, position: EventPosition
    ) -> None:
        payer_id, payee_id, _, _, transaction_id, memo = transfer.content
        counterparty_id = payee_id if account_id == payer_id else payer_id
        line = Line(position.sequence, position.at_ms, transaction_id, counterparty_id, memo)
        self._books.move(account_id, effect, transfer, line)
        if line.amount_minor:
            check(position.at_ms >= transfer.posted_at_ms, "an effect is dated before its cause")
            transfer.posted_at_ms = position.at_ms

    def _count_in_transit(self, transfer: Transfer, before_minor: int) -> None:
        in_transit_minor = transfer.in_transit_minor
        self._books.in_transit_minor[transfer.content[3]] += in_transit_minor - before_minor
        if transfer.coordination is not Coordination.TWO_PHASE_COMMIT:
            check(in_transit_minor >= 0, "the payee has what the payer did not pay")


def _note_taken(
    steps: list[AuditedStep], step: Step | None, position: EventPosition, reason: Rejection | None
) -> None:
    check(all(taken.step is not step for taken in steps), f"{step!r} is taken twice")
    steps.append(AuditedStep(step, position.partition, position.sequence, position.at_ms, reason))


def content_of(of: Any) -> Content:
    """Return the content of any command or event that has a transfer's fields."""
    return (
        of.from_account_id,
        of.to_account_id,
        of.amount_minor,
        of.currency,
        of.transaction_id,
        of.memo,
    )
