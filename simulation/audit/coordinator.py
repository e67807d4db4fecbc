"""The auditor's part about the coordinator: the events that it may record and cause.

A step is allowed only when everything that it relies on is durable. No side commits before both
votes are in a journal. No payee is credited before the payer's side has paid or is bound to.
"""

from collections import Counter
from typing import Final

from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.limits import HOLD_MS
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    StepResponseRecorded,
    TransferFinished,
)
from contracts.rejections import Rejection
from simulation.audit.books import Books, InvariantError, Transfer, check
from simulation.audit.journals import Where
from simulation.audit.lifecycles import CANCELS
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

    def begun(self, event: CoordinationBegun, where: Where) -> None:
        """Check that the coordinator began a transfer that a partition had started."""
        transfer = self._transfer(event)
        content = (
            event.from_account_id,
            event.to_account_id,
            event.amount_minor,
            event.currency,
            event.transaction_id,
            event.reference,
        )
        check(transfer.content == content, "another content than was started")
        check(transfer.coordination is event.coordination, "another way than was started")
        check(transfer.started_sequence, "it was not started")
        check(transfer.begun_at_ms is None, "it is begun twice")
        transfer.begun_at_ms = where.at_ms

    def answered(self, event: StepResponseRecorded, _where: Where) -> None:
        """Check that a side took or rejected a step before the coordinator recorded it."""
        transfer = self._transfer(event)
        check(transfer.begun_at_ms is not None, "an answer before it is begun")
        check(event.step not in transfer.responses, f"{event.step!r} is recorded twice")
        steps = transfer.payee_steps if event.step in CREDIT_STEPS else transfer.payer_steps
        leg = transfer.payee if event.step in CREDIT_STEPS else transfer.payer
        taken = [taken for taken in steps if taken.step is event.step and taken.reason is None]
        if event.reason is None and event.step in CANCELS | {Step.REFUND}:
            check(leg in {"kept", "rejected"}, f"it did not give up: it is {leg}")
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
        check(event.reason is reason, f"the side rejected for {reason!r}")

    def timed_out(self, event: CoordinationTimedOut, _where: Where) -> None:
        """Check that the coordinator gave up neither too early nor after a decision."""
        transfer = self._transfer(event)
        check(not transfer.is_timed_out, "it is out of time twice")
        check(transfer.begun_at_ms is not None, "it gave up before it began")
        check(not self._has_decided(transfer), "it gave up after its decision")
        transfer.is_timed_out = True
        self._cases[TIMED_OUT] += 1

    # --- what may follow from it ---

    def check_step(self, transfer: Transfer, step: Step) -> None:
        """Check that the step of a side could have been asked for by now."""
        protocol = transfer.coordination
        if protocol is not Coordination.CHOREOGRAPHY:
            check(transfer.begun_at_ms is not None, "it is not coordinated yet")
        if step is Step.CREDIT:
            check(
                transfer.payer == "debited", f"credited while the payer's side is {transfer.payer}"
            )
            if protocol is Coordination.ORCHESTRATION:
                check(Step.DEBIT in transfer.responses, "credited before the debit was recorded")
        elif step is Step.CONFIRM_CREDIT:
            check(
                transfer.payer == "captured",
                f"confirmed while the payer's side is {transfer.payer}",
            )
            check(Step.CONFIRM_DEBIT in transfer.responses, "confirmed before that was recorded")
        elif step in _COMMITS:
            check(self._may_commit(transfer), f"{step!r} before the decision was recorded")
            if step is Step.COMMIT_DEBIT:
                check(transfer.payee == "credited", "answered before the payee has the money")
        elif step in CANCELS:
            check(self._may_cancel(transfer), f"{step!r} without a reason on record")

    def check_ending(self, transfer: Transfer, event: TransferFinished, where: Where) -> None:
        """Check that the payer's side may end so, by the other side, coordinator or time."""
        if event.step is Step.COMPLETE:
            check(transfer.payee == "credited", f"complete while the payee is {transfer.payee}")
        elif event.step is Step.REFUND:
            check(transfer.payee == "rejected", f"refunded while the payee is {transfer.payee}")
            check(event.reason is transfer.payee_reason, f"not for {transfer.payee_reason!r}")
        elif event.step is Step.EXPIRE_DEBIT:
            held_ms = where.at_ms - transfer.held_at_ms
            check(held_ms >= HOLD_MS, f"a hold expired after {held_ms} ms")
            check(not where.sender_id, "the time alone lets a hold expire")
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
        """Return whether time is up or a side rejected (a hold may expire later)."""
        rejected = any(reason is not None for reason in transfer.responses.values())
        return transfer.is_timed_out or rejected

    def _has_decided(self, transfer: Transfer) -> bool:
        rejected = any(reason is not None for reason in transfer.responses.values())
        return rejected or self._may_commit(transfer)

    def _reason(self, transfer: Transfer) -> Rejection | None:
        """Return the reason for which the coordinator gave up: the first one on record."""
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
