"""Queries the readers and checks their responses against the books.

Every response states the sequence at which it holds. The books know the state at that sequence,
because every event is audited before a reader sees it. A current balance must be linearizable: it
reflects every event that was in the journal when the query was sent. An only reader may omit the
events of the last second, unless a client had seen them. A wallet that waits for its backup may
omit any event that no client had seen.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from random import Random
from typing import Final

from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import PAGE_ENTRIES_MAX
from contracts.messages.commands import Refund
from contracts.messages.events import PlacedBy
from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    AccountsQuery,
    CreditStepsQuery,
    CreditStepsResponse,
    EntriesQuery,
    EntriesResponse,
    Entry,
    HoldQuery,
    HoldResponse,
    HoldsQuery,
    HoldsResponse,
    HoldStatus,
    Missing,
    NotFound,
    Rank,
    Response,
    StepRecord,
    TransactionRecord,
    TransferQuery,
    TransferResponse,
    UnfinishedQuery,
    UnfinishedResponse,
)
from contracts.totals import Totals
from proxy.gateway.gateway import Gateway, OneAccountQuery
from proxy.problems import Problem
from simulation.audit.auditor import Auditor
from simulation.audit.books import InvariantError, check
from simulation.audit.records import (
    Account,
    AccountSettings,
    AuditedStep,
    Hold,
    Transaction,
    Transfer,
)
from simulation.audit.refunds import refundable, refunded_minor
from simulation.cases import PAGE_WITHIN_EVENT, READ_INDEX_SKIPPED
from simulation.checks.searches import Searches

_PAGE: Final = 7
_HOLDS_PAGE: Final = 2
_TRIES_MAX: Final = 10
_PAUSE_S: Final = 2.0
_UNSEEN_S_MAX: Final = 1.0


class Queries:
    """Sends queries through a proxy. Raises InvariantError on a wrong response."""

    def __init__(self, auditor: Auditor, rng: Random, has_only_reader: Callable[[], bool]) -> None:
        self._has_only_reader = has_only_reader
        self._shown_sequence = 0
        """The latest that a client has seen. It has a meaning only before the first split."""
        self.shown_if_waiting: Callable[[int], int | None] = lambda _partition: None
        """Returns a partition's latest sequence that a client has seen, if the wallet waits."""
        self.searches = Searches(auditor, rng)
        self._rng = rng
        self._auditor = auditor
        self._books = auditor.books
        self.count = 0
        self._past: list[tuple[AccountQuery, AccountResponse]] = []
        """Responses to point-in-time queries."""
        self._cuts: list[tuple[int, dict[str, Totals]]] = []
        """Totals that were returned, with their timestamps."""

    def note_shown(self, sequence: int) -> None:
        """Note that a client has received a result or a response with this sequence."""
        self._shown_sequence = max(self._shown_sequence, sequence)

    async def account(self, gateway: Gateway, query: AccountQuery) -> None:
        """Check one balance, current or historical."""
        committed = self._committed(query)
        self._check_account(query, await self._query(gateway, query), committed)

    async def try_account(self, gateway: Gateway, query: AccountQuery) -> None:
        """Check one balance if a reader can be reached."""
        committed = self._committed(query)
        journal_end = self._auditor.journals[0].sequence
        try:
            response = await gateway.query(query)
        except Problem:
            return
        if _is_unavailable(response):
            return
        self.count += 1
        if query.at_ms is None:
            self._check_account(query, response, committed)
            if self._has_only_reader() and isinstance(response, AccountResponse):
                self._auditor.cases[READ_INDEX_SKIPPED] += response.sequence < journal_end
        elif isinstance(response, AccountResponse):
            self._check_account(query, response, committed)
            self._past.append((query, response))

    async def past(self, gateway: Gateway) -> None:
        """Check that earlier point-in-time queries still return the same, except the partition."""
        for query, then in self._past:
            now = await self._query(gateway, query)
            moved = replace(then, partition=self._books.partition_of(query.account_id))
            check(now == moved, f"{query} first returned {then}, and now {now}")
        for at_ms, totals in self._cuts:
            self._check_totals(at_ms, totals)

    async def try_totals(self, gateway: Gateway, at_ms: int | None) -> bool:
        """Check the totals, and a listing at their timestamp. Return whether they are available."""
        try:
            at_ms, totals = await gateway.totals(at_ms)
            self._check_totals(at_ms, totals)
            self._cuts.append((at_ms, totals))
            listed = await gateway.accounts(AccountsQuery(PAGE_ENTRIES_MAX, at_ms=at_ms))
        except Problem:
            return False
        self.count += 1
        balances = {account_id: each.posted_minor for account_id, each in listed.items()}
        expected = self._balances_at(at_ms)
        check(balances == expected, f"the listing at {at_ms} returned {balances}, not {expected}")
        return True

    async def totals(self, gateway: Gateway, at_ms: int | None) -> None:
        """Check the totals at a timestamp that has passed, by default the present one."""
        for _ in range(_TRIES_MAX):
            if await self.try_totals(gateway, at_ms):
                return
            await asyncio.sleep(_PAUSE_S)
        raise InvariantError(f"the totals at {at_ms} are not available")

    def _balances_at(self, at_ms: int) -> dict[str, int]:
        return {
            account_id: sum(line.amount_minor for line in account.lines if line.at_ms <= at_ms)
            for account_id, account in self._books.accounts.items()
            if account.opened_at_ms <= at_ms
        }

    def _check_totals(self, at_ms: int, totals: dict[str, Totals]) -> None:
        """Readers take the money in transit from postings, and this check as the remainder."""
        expected: dict[str, Totals] = {}
        for account_id, balance in self._balances_at(at_ms).items():
            currency = self._books.accounts[account_id].opened.currency
            positive, negative, in_transit = expected.get(currency, (0, 0, 0))
            expected[currency] = (
                positive + max(balance, 0),
                negative + min(balance, 0),
                in_transit - balance,
            )
        check(totals == expected, f"the totals at {at_ms} were {totals}, not {expected}")

    def _committed(self, query: AccountQuery) -> int:
        """Return the sequence that the response must reflect if the query is sent now."""
        if query.at_ms is not None or query.at_sequence is not None:
            return 0
        partition = self._books.partition_of(query.account_id)
        if (shown := self.shown_if_waiting(partition)) is not None:
            return shown
        sequence = self._auditor.journals[partition].sequence
        if self._has_only_reader():
            recent_s = asyncio.get_running_loop().time() - _UNSEEN_S_MAX
            stored_at_s = self._auditor.stored_at_s
            while sequence > self._shown_sequence and stored_at_s[0, sequence] > recent_s:
                sequence -= 1
        return sequence

    def _check_account(self, query: AccountQuery, response: Response, committed: int) -> None:
        account_id = query.account_id
        account = self._books.accounts.get(account_id)
        context = f"the balance of {account_id} returned {response}"
        assert isinstance(response, AccountResponse | NotFound)
        check(response.sequence >= committed, f"{context}, stale: {committed} was committed before")
        self.note_shown(response.sequence)
        if isinstance(response, NotFound):
            opened = None if account is None else account.history[0].sequence
            check(opened is None or response.sequence < opened, f"{context}, opened at {opened}")
            return
        assert account is not None
        check(query.at_sequence in (None, response.sequence), f"{context} to {query}")
        expected = (account.posted_at(response.sequence), account.held_at(response.sequence))
        check(
            (response.posted_minor, response.held_minor) == expected,
            f"{context}, expected {expected}",
        )
        settings = AccountSettings(
            response.settings_sequence,
            response.owner,
            response.overdraft_limit_minor,
            response.status,
            response.limits,
            response.memo,
        )
        check(response.currency == account.opened.currency, context)
        check(
            settings == account.settings_at(response.sequence),
            f"{context}, expected {account.history}",
        )
        is_past = query.at_ms is not None or query.at_sequence is not None
        if is_past or settings.limits.spending is None:
            check(response.spent_minor is None, context)
        else:
            self._check_spent(account, response)

    def _check_spent(self, account: Account, response: AccountResponse) -> None:
        """Check what is spent as of a response's event, and that it lasts until the window ends."""
        context = f"{account.account_id} returned {response}"
        sequence = response.sequence
        reported = [(response.spent_minor, response.spent_until_ms)]
        if response.also_spent_minor is not None:
            reported.append((response.also_spent_minor, response.also_spent_until_ms))
        periods = response.limits.spending_limits
        check(len(reported) == len(periods), f"{context}, without one count for each limit")
        for per, (reported_minor, until_ms) in zip(periods, reported, strict=True):
            spent_minor = account.spent_minor(sequence, response.at_ms, per)
            check(reported_minor == spent_minor, f"{context}, but has spent {spent_minor}")
            if spent_minor:
                around_end = [account.spent_minor(sequence, until_ms + ms, per) for ms in (-1, 0)]
                check(
                    around_end == [spent_minor, 0], f"{context}, whose window ends at another time"
                )

    async def statement(self, gateway: Gateway, account: Account) -> None:
        """Check an account's entries page by page, in either order and often with filters."""
        rng, entries = self._rng, list[Entry]()
        query = EntriesQuery(account.account_id, _PAGE, order=rng.choice(("desc", "asc")))
        if account.lines and rng.random() < 0.5:
            query = replace(
                query,
                limit=rng.choice((2, _PAGE)) if len(account.lines) < 4 * _PAGE else _PAGE,
                counterparty_id=rng.choice((None, rng.choice(account.lines).counterparty_id)),
                direction=rng.choice((None, "debit", "credit")),
            )
        while True:
            response = await self._query(gateway, query)
            context = f"the entries of {account.account_id} returned {response}"
            assert isinstance(response, EntriesResponse), context
            check(len(response.entries) <= query.limit, context)
            entries += response.entries
            before, at_ms, remaining = response.next_cursor or (None, 0, 0)
            self._auditor.cases[PAGE_WITHIN_EVENT] += remaining > 0
            if before is None:
                break
            query = replace(query, before_sequence=before, before_ms=at_ms, remaining=remaining)
        expected = [
            Entry(
                line.sequence,
                line.at_ms,
                line.transaction_id,
                line.counterparty_id,
                line.amount_minor,
                line.balance_minor,
                line.memo,
                line.kind,
                line.terms,
            )
            for line in (account.lines if query.order == "asc" else reversed(account.lines))
            if query.counterparty_id in {None, line.counterparty_id}
            if query.direction in {None, "debit" if line.amount_minor < 0 else "credit"}
        ]
        check(entries == expected, f"{query} ended the entries {entries}, not {expected}")

    async def transfer(self, gateway: Gateway, transfer: Transfer) -> None:
        """Check one finished transfer in the payer's and the payee's partition."""
        payer_id, payee_id, amount, currency, transaction_id, memo = transfer.content
        response = await self._query(gateway, TransferQuery(payer_id, transaction_id))
        ending = transfer.ending
        assert ending is not None
        partition = self._books.partition_of(payer_id)
        expected = TransferResponse(
            partition=partition,
            sequence=ending.sequence,
            at_ms=ending.at_ms,
            to_account_id=payee_id,
            amount_minor=amount,
            currency=currency,
            rejection=ending.reason,
            balance_minor=ending.balance_minor,
            coordination=ending.coordination,
            is_finished=True,
            steps=[  # an outbox's credit keeps the number that its receiver had then
                _record(each, each.partition if each.step is Step.CREDIT else partition)
                for each in transfer.payer_steps
            ],
            memo=memo,
            from_account_id=payer_id,
            transaction_id=transaction_id,
            to_sequence=ending.to_sequence,
        )
        if transfer.coordination is Coordination.CHOREOGRAPHY:
            debit = Rank(transfer.started_at_ms, expected.partition, transfer.started_sequence)
            expected = replace(expected, debit=debit)
        check(response == expected, f"{transfer.key} returned {response}, not {expected}")
        if transfer.payer_steps:
            await self._credit_steps(gateway, transfer)

    async def transaction(self, gateway: Gateway, transaction: Transaction) -> None:
        """Check the record of one finished transaction."""
        command, ending = transaction.command, transaction.ending
        assert ending is not None
        first, terms = command.transfers[0], command.terms
        expected = TransferResponse(
            partition=self._books.partition_of(command.from_account_id),
            sequence=ending.sequence,
            at_ms=ending.at_ms,
            to_account_id=first.to_account_id,
            amount_minor=first.amount_minor,
            currency=first.currency,
            rejection=ending.reason,
            balance_minor=ending.balance_minor,
            coordination=ending.coordination,
            is_finished=True,
            steps=[],
            memo=first.memo,
            from_account_id=first.from_account_id,
            transaction_id=command.transaction_id,
            sequences=ending.sequences,
            transaction=TransactionRecord(
                command.transfers,
                command.hold_id,
                None if transaction.fault is None else transaction.fault[1],
                terms.uncited() if isinstance(terms, Refund) else terms,
            ),
        )
        response = await self._query(gateway, TransferQuery(*transaction.key))
        check(response == expected, f"{transaction.key} returned {response}, not {expected}")

    async def refunded(self, gateway: Gateway, key: IdempotencyKey) -> None:
        """Check what the record of a completed payment shows as refunded."""
        paid = refundable(self._books, key)
        refunds = [each for each in self._books.refunds[key] if each.is_committed]
        expected = {
            (each.from_account_id, each.to_account_id): refunded_minor(
                refunds, each.to_account_id, each.from_account_id
            )
            for each in paid
        }
        record = await self._query(gateway, TransferQuery(*key, with_refunded=True))
        assert isinstance(record, TransferResponse), record
        for _ in range(_TRIES_MAX):
            with suppress(Problem):
                shown = await gateway.refunds.refunded(record, "linearizable")
                check(shown == expected, f"{key} shows {shown} as refunded, not {expected}")
                return
            await asyncio.sleep(_PAUSE_S)
        raise InvariantError(f"no reader knows what is refunded of {key}")

    async def hold(self, gateway: Gateway, hold: Hold) -> None:
        """Check one hold. It may be closed while the query is in progress."""
        command = hold.command
        if command.account_id in self._books.accounts:
            before = self._shown(hold)
            response = await self._query(gateway, HoldQuery(command.account_id, command.hold_id))
            check(response in (before, self._shown(hold)), f"{before} returned {response}")

    async def open_holds(self, gateway: Gateway, account_id: str) -> None:
        """Check that each page of an account's open holds is right at its sequence."""
        after: str | None = ""
        while after is not None:
            response = await self._query(gateway, HoldsQuery(account_id, _HOLDS_PAGE, after))
            assert isinstance(response, HoldsResponse), response
            expected = sorted(
                hold_id
                for (holder_id, hold_id), hold in self._books.holds.items()
                if holder_id == account_id and hold_id > after and hold.reason is None
                if hold.sequence <= response.sequence < (hold.closed_sequence or inf)
            )
            listed, after = [each.hold_id for each in response.holds], response.next_after_hold_id
            is_right = listed == (expected if after is None else expected[:_HOLDS_PAGE])
            check(is_right, f"the open holds of {account_id} are {expected}, not {response}")

    async def closed_holds(self, gateway: Gateway, account_id: str) -> None:
        """Check an account's closed holds, page by page, as of the first page's sequence."""
        query = HoldsQuery(account_id, _HOLDS_PAGE, is_closed=True)
        pages: list[HoldsResponse] = []
        while not pages or query.before is not None:
            response = await self._query(gateway, query)
            assert isinstance(response, HoldsResponse), response
            pages.append(response)
            query = replace(query, before=response.next_before)
        closed = {
            hold.closed_sequence: self._shown(hold)
            for (holder_id, _), hold in self._books.holds.items()
            if holder_id == account_id and hold.closed_sequence
            if hold.closed_sequence <= pages[0].sequence
        }
        listed = [hold for page in pages for hold in page.holds]
        expected = [closed[sequence] for sequence in sorted(closed, reverse=True)]
        check(listed == expected, f"the closed holds of {account_id} are {expected}, not {listed}")

    def _shown(self, hold: Hold) -> HoldResponse:
        command = hold.command
        captor = hold.claimant if hold.status is HoldStatus.CAPTURED else None
        return HoldResponse(
            partition=self._books.partition_of(command.account_id),
            sequence=hold.sequence,
            at_ms=hold.at_ms,
            account_id=command.account_id,
            hold_id=command.hold_id,
            amount_minor=command.amount_minor,
            currency=self._books.accounts[command.account_id].opened.currency,
            expires_at_ms=command.expires_at_ms or None,
            memo=command.memo,
            status=hold.status,
            rejection=hold.reason,
            closed_sequence=hold.closed_sequence,
            closed_at_ms=hold.closed_at_ms,
            captured_minor=hold.captured_minor,
            transaction_id="" if captor is None else captor.command.transaction_id,
            replaces="" if hold.reason else command.replaces,
            replaced_by=hold.replaced_by,
            is_binding=hold.placed_by is PlacedBy.OTHER,
            sources=hold.sources,
        )

    async def _credit_steps(self, gateway: Gateway, transfer: Transfer) -> None:
        payer_id, payee_id, _, _, transaction_id, _ = transfer.content
        response = await self._query(gateway, CreditStepsQuery(payee_id, payer_id, transaction_id))
        assert isinstance(response, CreditStepsResponse)
        expected = [
            _record(each, self._books.partition_of(payee_id)) for each in transfer.payee_steps
        ]
        context = f"the payee's steps of {transfer.key} returned {response.steps}"
        check(response.steps == expected, f"{context}, not {expected}")

    async def _query(self, gateway: Gateway, query: OneAccountQuery) -> Response:
        """Retry until a reader responds. None may be available while processes restart."""
        self.count += 1
        for _ in range(_TRIES_MAX):
            with suppress(Problem):
                if not _is_unavailable(response := await gateway.query(query)):
                    return response
            await asyncio.sleep(_PAUSE_S)
        raise InvariantError(f"no reader responded to {query}")

    async def nothing_unfinished(self, gateway: Gateway) -> None:
        """Check that no partition knows of an unfinished transfer."""
        for response in await gateway.query_all_partitions(UnfinishedQuery(10), UnfinishedResponse):
            self.count += 1
            check(response.count == 0, f"a reader knows of unfinished transfers: {response}")


def _is_unavailable(response: Response) -> bool:
    return isinstance(response, NotFound) and response.missing is Missing.JOURNAL_END


def _record(taken: AuditedStep, partition: int) -> StepRecord:
    return StepRecord(taken.step, partition, taken.sequence, taken.at_ms, taken.reason)
