"""Checks every response to a client against the audited journals.

A result identifies its request, and the journals record what that request caused. There is
therefore exactly one correct response, or several if the request's frame was duplicated.
"""

from collections.abc import Iterable, Iterator

from contracts.messages.commands import Command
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
    TransferSent,
    TransferStarted,
)
from contracts.messages.results import Result
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from simulation.audit.auditor import Auditor
from simulation.audit.books import InvariantError, check
from simulation.audit.journals import Position
from simulation.clients import ClientResponse

_TRANSFERS = (
    TransferAwaited,
    TransferCompleted,
    TransferRejected,
    TransferDeduplicated,
    TransferSent,
    TransferStarted,
)


class Responses:
    """Checks each response as soon as a client receives it."""

    def __init__(self, auditor: Auditor) -> None:
        self._auditor = auditor

    def take(self, response: ClientResponse) -> None:
        """Raise InvariantError unless the response is correct and was durable when it arrived."""
        number = response.result.request_number
        caused = self._auditor.events.get((response.proxy_id, number), [])
        expected = [result for pair in caused for result in self._results(number, *pair)]
        context = f"{response.command} returned {response.result}"
        check(response.result in expected, f"{context}, expected one of {expected}")
        partition = self._partition(response, caused)
        stored_at_s = self._auditor.stored_at_s[partition, response.result.sequence]
        check(stored_at_s <= response.at_s, f"{context} before it was durable")

    def check_rejected(self, commands: Iterable[Command]) -> None:
        """Raise InvariantError if a command took effect although all its requests were rejected."""
        for command in commands:
            check(command not in self._auditor.effective, f"{command} was rejected and took effect")

    def _partition(self, response: ClientResponse, caused: list[tuple[Position, Event]]) -> int:
        if not caused:
            raise InvariantError(f"no event was recorded for {response.command}")
        return caused[0][0].partition

    def _results(self, number: int, position: Position, event: Event) -> Iterator[Result]:
        """Yield the correct results for an event; none while its transfer has no outcome."""
        if isinstance(event, AccountOpened | AccountOpenDeduplicated):
            account = self._auditor.books.accounts[event.account_id]
            duplicate = isinstance(event, AccountOpenDeduplicated)
            opened_sequence = account.history[0].sequence
            yield Result(number, None, 0, opened_sequence, account.opened_at_ms, duplicate)
        elif isinstance(event, AccountChanged):
            yield self._at(number, None, event.account_id, position)
        elif isinstance(event, AccountOpenRejected | AccountChangeRejected):
            yield self._at(number, event.reason, event.account_id, position)
        elif isinstance(event, TransferForbidden):
            yield self._at(number, Rejection.ACCOUNT_NOT_OWNED, "", position)  # without a balance
        elif isinstance(event, TransferRejected) and event.reason in KEY_NOT_CONSUMED:
            yield self._at(number, event.reason, event.from_account_id, position)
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
                ending.to_sequence,
            )

    def _at(
        self, number: int, reason: Rejection | None, account_id: str, position: Position
    ) -> Result:
        """Return the result of an account change, or of a rejection that consumes no key."""
        account = self._auditor.books.accounts.get(account_id)
        balance = 0 if account is None else account.posted_at(position.sequence)
        return Result(number, reason, balance, position.sequence, position.at_ms, duplicate=False)
