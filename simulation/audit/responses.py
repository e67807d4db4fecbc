"""Checks every answer to a client against the audited journals.

A result names the request that it answers, and the journals say what that request caused. So there
is one right answer, or several equal ones if the request's frame was doubled.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from contracts.messages.commands import Command, Transfer
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    Event,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferForbidden,
    TransferRejected,
    TransferStarted,
)
from contracts.messages.results import Result
from contracts.rejections import NOT_REMEMBERED, Rejection
from simulation.audit.auditor import Auditor
from simulation.audit.books import InvariantError, check
from simulation.audit.journals import Where
from simulation.clients import Answered

_TRANSFERS = (
    TransferAwaited,
    TransferCompleted,
    TransferRejected,
    TransferDeduplicated,
    TransferStarted,
)


class Responses:
    """Checks each answer as soon as a client has it."""

    def __init__(self, auditor: Auditor) -> None:
        self._auditor = auditor

    def take(self, answered: Answered) -> None:
        """Raise Violated unless this is the right answer and was durable before it came."""
        number = answered.result.request_number
        caused = self._auditor.events.get((answered.proxy_id, number), [])
        expected = [result for each in caused for result in self._results(number, *each)]
        told = f"{answered.command} was answered {answered.result}"
        # Where the payee got the money may be unknown, but never wrong.
        check(
            replace(answered.result, to_sequence=0) in expected,
            f"{told}, expected one of {expected}",
        )
        self._check_payment(answered, told)
        partition = self._partition(answered, caused)
        stored_at_s = self._auditor.stored_at_s[partition, answered.result.sequence]
        check(stored_at_s <= answered.at_s, f"{told} before it was durable")

    def check_rejected(self, commands: Iterable[Command]) -> None:
        """Raise Violated if a command took effect although every request for it was rejected."""
        for command in commands:
            check(command not in self._auditor.effective, f"{command} was rejected and took effect")

    def _check_payment(self, answered: Answered, told: str) -> None:
        sequence, command = answered.result.to_sequence, answered.command
        if sequence:
            assert isinstance(command, Transfer), "only transfers have a payee"
            payment = (sequence, command.transaction_id, command.amount_minor)
            lines = self._auditor.books.accounts[command.to_account_id].lines
            paid = [(line.sequence, line.transaction_id, line.amount_minor) for line in lines]
            check(payment in paid, f"{told}, but the payee was not paid there")

    def _partition(self, answered: Answered, caused: list[tuple[Where, Event]]) -> int:
        if not caused:
            raise InvariantError(f"nothing came of {answered.command}")
        return caused[0][0].partition

    def _results(self, number: int, where: Where, event: Event) -> Iterator[Result]:
        """Yield the right results for an event: none while its transfer has no outcome."""
        if isinstance(event, AccountOpened | AccountOpenDeduplicated):
            account = self._auditor.books.accounts[event.account_id]
            duplicate = isinstance(event, AccountOpenDeduplicated)
            opened_sequence = account.history[0].sequence
            yield Result(number, None, 0, opened_sequence, account.opened_at_ms, duplicate)
        elif isinstance(event, AccountChanged):
            yield self._at(number, None, event.account_id, where)
        elif isinstance(event, AccountOpenRejected | AccountChangeRejected):
            yield self._at(number, event.reason, event.account_id, where)
        elif isinstance(event, TransferForbidden):
            yield self._at(number, Rejection.NOT_YOUR_ACCOUNT, "", where)  # without a balance
        elif isinstance(event, TransferRejected) and event.reason in NOT_REMEMBERED:
            yield self._at(number, event.reason, event.from_account_id, where)
        elif isinstance(event, _TRANSFERS):
            duplicate = isinstance(event, TransferDeduplicated | TransferAwaited)
            yield from self._outcome(
                number, event.from_account_id, event.transaction_id, duplicate=duplicate
            )

    def _outcome(
        self, number: int, payer_id: str, transaction_id: str, *, duplicate: bool
    ) -> Iterator[Result]:
        ending = self._auditor.books.transfers[payer_id, transaction_id].ending
        if ending is not None:
            yield Result(
                number,
                ending.reason,
                ending.balance_minor,
                ending.sequence,
                ending.at_ms,
                duplicate,
                ending.coordination,
            )

    def _at(self, number: int, reason: Rejection | None, account_id: str, where: Where) -> Result:
        """Return the result for a change of an account, or for a rejection that is not remembered."""
        account = self._auditor.books.accounts.get(account_id)
        balance = 0 if account is None else account.posted_at(where.sequence)
        return Result(number, reason, balance, where.sequence, where.at_ms, duplicate=False)
