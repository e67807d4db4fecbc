"""Audits the coordinator: which events it may record, and which steps it may request.

A step is allowed only once everything it depends on is durable. Neither branch commits before both
votes are journaled, and no payee is credited before the payer has paid or is committed to paying.
"""

from collections import Counter
from typing import Final

from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.limits import RESERVATION_MS
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    StepResponseRecorded,
    TransferFinished,
)
from contracts.rejections import Rejection
from simulation.audit.books import Books, InvariantError, check
from simulation.audit.journals import EventPosition
from simulation.audit.lifecycles import CANCELS
from simulation.audit.records import Transfer
from simulation.cases import TIMED_OUT

_TRIES: Final = {
    Coordination.TCC: (Step.TRY_DEBIT, Step.TRY_CREDIT),
    Coordination.TWO_PHASE_COMMIT: (Step.PREPARE_DEBIT, Step.PREPARE_CREDIT),
}
_COMMITS: Final = frozenset({Step.CONFIRM_DEBIT, Step.COMMIT_DEBIT, Step.COMMIT_CREDIT})


class Coordinations:
    """Compares the coordinator's journal with the books."""

    def __init__(self, books: Books, cases: Counter[str]) -> None:
        self._books = books
        self._cases = cases

    # --- events of its journal ---

    def begun(self, event: CoordinationBegun, position: EventPosition) -> None:
        """Check that the coordinator began a transfer that a partition had started."""
        transfer = self._transfer(event)
        content = (
            event.from_account_id,
            event.to_account_id,
            event.amount_minor,
            event.currency,
            event.transaction_id,
            event.memo,
        )
        check(transfer.content == content, "the content differs from the started transfer")
        check(transfer.coordination is event.coordination, "the protocol changed after the start")
        check(transfer.started_sequence, "it was not started")
        check(transfer.begun_at_ms is None, "the coordination began twice")
        transfer.begun_at_ms = position.at_ms

    def responded(self, event: StepResponseRecorded, _where: EventPosition) -> None:
        """Check that a branch took or rejected a step before its response was recorded."""
        transfer = self._transfer(event)
        check(transfer.begun_at_ms is not None, "a response before the coordination began")
        check(event.step not in transfer.responses, f"{event.step!r} is recorded twice")
        steps = transfer.payee_steps if event.step in CREDIT_STEPS else transfer.payer_steps
        branch = transfer.payee if event.step in CREDIT_STEPS else transfer.payer
        taken = [taken for taken in steps if taken.step is event.step and taken.reason is None]
        if event.reason is None and event.step in CANCELS | {Step.REFUND}:
            check(branch in {"kept", "rejected"}, f"the branch was not cancelled: it is {branch}")
        elif event.reason is None:
            check(taken, f"{event.step!r} was not taken")
        else:
            expired = event.reason is Rejection.HOLD_EXPIRED
            check(expired or not taken, f"{event.step!r} was taken, not rejected")
            self._check_reason(transfer, event)
        transfer.responses[event.step] = event.reason

    def _check_reason(self, transfer: Transfer, event: StepResponseRecorded) -> None:
        if event.step in CREDIT_STEPS:
            reason = transfer.payee_reason
        else:
            reason = None if transfer.ending is None else transfer.ending.reason
        check(event.reason is reason, f"the branch rejected for {reason!r}")

    def timed_out(self, event: CoordinationTimedOut, _where: EventPosition) -> None:
        """Check that the coordinator timed out once, after beginning and before deciding."""
        transfer = self._transfer(event)
        check(not transfer.is_timed_out, "it timed out twice")
        check(transfer.begun_at_ms is not None, "it timed out before it began")
        check(not self._has_decided(transfer), "it timed out after its decision")
        transfer.is_timed_out = True
        self._cases[TIMED_OUT] += 1

    # --- steps that its journal permits ---

    def check_step(self, transfer: Transfer, step: Step) -> None:
        """Check that the coordinator could have requested this step by now."""
        check(transfer.begun_at_ms is not None, "it is not coordinated yet")
        if step is Step.CREDIT:
            check(
                transfer.payer == "debited",
                f"credited while the payer's branch is {transfer.payer}",
            )
            check(Step.DEBIT in transfer.responses, "credited before the debit was recorded")
        elif step is Step.CONFIRM_CREDIT:
            check(
                transfer.payer == "captured",
                f"confirmed while the payer's branch is {transfer.payer}",
            )
            check(Step.CONFIRM_DEBIT in transfer.responses, "confirmed before that was recorded")
        elif step in _COMMITS:
            check(self._may_commit(transfer), f"{step!r} before the decision was recorded")
            if step is Step.COMMIT_DEBIT:
                check(transfer.payee == "credited", "committed before the payee was credited")
        elif step in CANCELS:
            check(self._may_cancel(transfer), f"{step!r} without a reason on record")

    def check_ending(
        self, transfer: Transfer, event: TransferFinished, position: EventPosition
    ) -> None:
        """Check that the payee's branch, the coordinator or an expiry justifies this ending."""
        if event.step is Step.COMPLETE:
            check(transfer.payee == "credited", f"complete while the payee is {transfer.payee}")
        elif event.step is Step.REFUND:
            check(transfer.payee == "rejected", f"refunded while the payee is {transfer.payee}")
            check(event.reason is transfer.payee_reason, f"not for {transfer.payee_reason!r}")
        elif event.step is Step.EXPIRE_DEBIT:
            held_ms = position.at_ms - transfer.held_at_ms
            check(held_ms >= RESERVATION_MS, f"a reservation expired after {held_ms} ms")
            check(not position.sender_id, "a reservation must expire by time alone")
        elif event.step in CANCELS:
            self.check_step(transfer, event.step)
            check(event.reason is self._reason(transfer), f"not for {self._reason(transfer)!r}")
        else:
            self.check_step(transfer, event.step)

    def _may_commit(self, transfer: Transfer) -> bool:
        tries = _TRIES[transfer.coordination]
        return not transfer.is_timed_out and all(
            step in transfer.responses and transfer.responses[step] is None for step in tries
        )

    def _may_cancel(self, transfer: Transfer) -> bool:
        """Return whether it timed out or a branch rejected it (a reservation may expire later)."""
        rejected = any(reason is not None for reason in transfer.responses.values())
        return transfer.is_timed_out or rejected

    def _has_decided(self, transfer: Transfer) -> bool:
        rejected = any(reason is not None for reason in transfer.responses.values())
        return rejected or self._may_commit(transfer)

    def _reason(self, transfer: Transfer) -> Rejection | None:
        """Return why the coordinator aborted: the first recorded reason."""
        reasons = [reason for reason in transfer.responses.values() if reason is not None]
        if reasons:
            return reasons[0]
        return Rejection.COORDINATION_TIMED_OUT if transfer.is_timed_out else None

    def _transfer(
        self, event: CoordinationBegun | StepResponseRecorded | CoordinationTimedOut
    ) -> Transfer:
        transfer = self._books.transfers.get((event.from_account_id, event.transaction_id))
        if transfer is None:
            raise InvariantError("the coordinator has a transfer that was never started")
        return transfer
