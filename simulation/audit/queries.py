"""Questions to the readers, and whether the answers are what the books say.

Every answer names the sequence at which it is true. The books know the truth at that sequence,
because every event is audited before a reader sees it.
"""

import asyncio
from typing import Final

from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    CreditStepsQuery,
    CreditStepsResponse,
    EntriesQuery,
    EntriesResponse,
    Entry,
    NotFound,
    Response,
    StepRecord,
    TransferQuery,
    TransferResponse,
    UnfinishedQuery,
    UnfinishedResponse,
)
from proxy.gateway.gateway import Gateway, OneAccountQuery
from proxy.problems import Problem
from simulation.audit.auditor import Auditor
from simulation.audit.books import Account, AccountSettings, InvariantError, Taken, Transfer, check

_PAGE: Final = 7
_TRIES_MAX: Final = 10
_PAUSE_S: Final = 2.0


class Queries:
    """Asks through a proxy. Raises Violated."""

    def __init__(self, auditor: Auditor) -> None:
        self._auditor = auditor
        self._books = auditor.books
        self.count = 0
        self._past: list[tuple[AccountQuery, AccountResponse]] = []
        """Answers for past moments."""

    async def account(self, gateway: Gateway, query: AccountQuery) -> None:
        """Check one balance, now or at a past moment."""
        self._check_account(query, await self._ask(gateway, query))

    async def look(self, gateway: Gateway, query: AccountQuery) -> None:
        """Check one balance if a reader can be reached."""
        try:
            response = await gateway.ask(query)
        except Problem:
            return
        self.count += 1
        if query.at_ms is None:
            self._check_account(query, response)
        elif isinstance(response, AccountResponse):
            self._check_account(query, response)
            self._past.append((query, response))

    async def past(self, gateway: Gateway) -> None:
        """Check that an answer for a past moment is still true."""
        for query, then in self._past:
            now = await self._ask(gateway, query)
            check(now == then, f"{query} was answered {then}, and now {now}")

    def _check_account(self, query: AccountQuery, response: Response) -> None:
        account_id = query.account_id
        account = self._books.accounts.get(account_id)
        told = f"the balance of {account_id} was answered {response}"
        if isinstance(response, NotFound):
            opened = None if account is None else account.history[0].sequence
            check(opened is None or response.sequence < opened, f"{told}, opened at {opened}")
            return
        assert isinstance(response, AccountResponse)
        assert account is not None
        check(response.sequence >= query.min_sequence, f"{told} to {query}")
        check(query.at_sequence in (None, response.sequence), f"{told} to {query}")
        expected = (account.posted_at(response.sequence), account.held_at(response.sequence))
        check(
            (response.posted_minor, response.held_minor) == expected, f"{told}, expected {expected}"
        )
        settings = AccountSettings(
            response.settings_sequence,
            response.owner,
            response.overdraft_limit_minor,
            response.status,
        )
        check(response.currency == account.opened.currency, told)
        check(
            settings == account.settings_at(response.sequence),
            f"{told}, expected {account.history}",
        )

    async def statement(self, gateway: Gateway, account: Account) -> None:
        """Check all entries of an account, page by page."""
        entries: list[Entry] = []
        before: int | None = None
        while True:
            response = await self._ask(gateway, EntriesQuery(account.account_id, _PAGE, before))
            told = f"the entries of {account.account_id} were answered {response}"
            assert isinstance(response, EntriesResponse), told
            check(len(response.entries) <= _PAGE, told)
            entries += response.entries
            before = response.next_before_sequence
            if before is None:
                break
        expected = [
            Entry(
                line.sequence,
                line.at_ms,
                line.transaction_id,
                line.counterparty_id,
                line.amount_minor,
                line.balance_minor,
                line.reference,
            )
            for line in reversed(account.lines)
        ]
        check(entries == expected, f"{account.account_id}: entries {entries}, not {expected}")

    async def transfer(self, gateway: Gateway, transfer: Transfer) -> None:
        """Check one finished transfer in the payer's and the payee's partition."""
        payer_id, payee_id, amount, currency, transaction_id, reference = transfer.content
        response = await self._ask(gateway, TransferQuery(payer_id, transaction_id))
        ending = transfer.ending
        assert ending is not None
        expected = TransferResponse(
            partition=self._auditor.partition_of(payer_id),
            sequence=ending.sequence,
            at_ms=ending.at_ms,
            to_account_id=payee_id,
            amount_minor=amount,
            currency=currency,
            rejection=ending.reason,
            balance_minor=ending.balance_minor,
            coordination=ending.coordination,
            is_finished=True,
            steps=_records(transfer.payer_steps),
            reference=reference,
            from_account_id=payer_id,
            transaction_id=transaction_id,
        )
        check(response == expected, f"{transfer.name} was answered {response}, not {expected}")
        if transfer.payer_steps:
            await self._credit_steps(gateway, transfer)

    async def _credit_steps(self, gateway: Gateway, transfer: Transfer) -> None:
        payer_id, payee_id, _, _, transaction_id, _ = transfer.content
        response = await self._ask(gateway, CreditStepsQuery(payee_id, payer_id, transaction_id))
        assert isinstance(response, CreditStepsResponse)
        expected = _records(transfer.payee_steps)
        told = f"the payee's steps of {transfer.name} were answered {response.steps}"
        check(response.steps == expected, f"{told}, not {expected}")

    async def _ask(self, gateway: Gateway, query: OneAccountQuery) -> Response:
        """Ask until a reader answers. While processes come back there may be none."""
        self.count += 1
        for _ in range(_TRIES_MAX):
            try:
                return await gateway.ask(query)
            except Problem:
                await asyncio.sleep(_PAUSE_S)
        raise InvariantError(f"no reader answers {query}")

    async def nothing_unfinished(self, gateway: Gateway) -> None:
        """Check that no partition knows of an unfinished transfer."""
        for response in await gateway.ask_everywhere(UnfinishedQuery(10), UnfinishedResponse):
            self.count += 1
            check(response.count == 0, f"a reader knows of unfinished transfers: {response}")


def _records(steps: list[Taken]) -> list[StepRecord]:
    return [
        StepRecord(taken.step, taken.partition, taken.sequence, taken.at_ms, taken.reason)
        for taken in steps
    ]
