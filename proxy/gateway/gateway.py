"""The proxy's facade over the broker: commands, queries and status requests."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from operator import attrgetter, itemgetter
from time import perf_counter  # noqa: TID251  # the event loop counts whole milliseconds
from typing import Final, TypeVar

import msgspec
import numpy as np
from msgspec.structs import replace

from contracts.assets import ASSET_PARTITION, Assets
from contracts.identifiers import IdempotencyKey
from contracts.limits import OUTCOMES_QUERY_KEYS_MAX, SEQUENCE_WAIT_MS
from contracts.messages.batches import COMPLETED, DUPLICATE
from contracts.messages.commands import (
    Command,
    Refund,
    Transaction,
    Transfer,
    UpTo,
)
from contracts.messages.feed import CallerQuery
from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    AccountsQuery,
    AccountsResponse,
    AssetsQuery,
    AssetsResponse,
    ClockQuery,
    ClockResponse,
    Consistency,
    CreditStepsQuery,
    EntriesQuery,
    HoldQuery,
    HoldsQuery,
    Missing,
    NotFound,
    OutcomesQuery,
    Query,
    Rank,
    Response,
    StatementQuery,
    TotalsQuery,
    TotalsResponse,
    TransferQuery,
    TransferResponse,
    TransfersQuery,
    TransfersResponse,
)
from contracts.messages.results import Result
from contracts.messages.status import (
    ServiceStatus,
    decode_status,
)
from contracts.slot_map import SlotMap
from contracts.subjects import status_subject
from contracts.totals import Totals, decode_totals, sum_totals
from contracts.versions import Version
from infra.broker.port import Broker
from infra.runtime.cluster_version import ClusterVersion
from infra.runtime.monitor import Monitor
from proxy.gateway.account_currencies import AccountCurrencies
from proxy.gateway.admission import Admission
from proxy.gateway.assets import AssetCache
from proxy.gateway.batch_delivery import Delivery
from proxy.gateway.batch_sender import BatchSender
from proxy.gateway.closed_timestamps import ClosedTimestamps, Cut
from proxy.gateway.commands import Commands
from proxy.gateway.feed import EventFeed
from proxy.gateway.openings import OpeningSender
from proxy.gateway.outages import Roster, enrol, observe
from proxy.gateway.readers import Readers
from proxy.gateway.refunds import Refunds
from proxy.problems import BY_MISSING, UPGRADE_NOT_FINALIZED, Problem
from proxy.requests.columns import Transfers
from proxy.responses.outcomes import PENDING, OutcomeColumns
from proxy.responses.overview import GatewayStatus, gateway_status
from proxy.responses.timing import Timing
from proxy.responses.traffic import TransferMetrics

_log = logging.getLogger(__name__)

_T = TypeVar("_T")

_REPLAY_LOOKUP_S: Final = 0.5
"""Time to fetch the outcomes of a batch's duplicates, even if other transfers used up its wait."""

WAIT_MS_MIN: Final = 100
"""Long enough for a command to be sent, unless the broker is unreachable."""

_STATUS_WAIT_S: Final = 0.3
_STATUS_EVERY_S: Final = 2.0
"""Interval between the status requests that feed admission control and the log of outages."""
_QUORUM_WAIT_S: Final = 4.0
"""Outlasts a reconnect to another NATS server, and the delays of an overloaded machine."""
_QUORUM_RETRY_S: Final = 0.1

PAYMENTS: Final = (Transfer, Transaction)
"""The commands that move money. Their outcomes are recorded under an idempotency key."""

OneAccountQuery = (
    AccountQuery
    | EntriesQuery
    | StatementQuery
    | TransferQuery
    | CallerQuery
    | CreditStepsQuery
    | HoldQuery
    | HoldsQuery
)
"""Queries about one account, which the readers of its partition serve."""


class Gateway:
    """Sends commands to writers and queries to readers. There is one in each proxy process."""

    def __init__(
        self,
        broker: Broker,
        proxy_id: str,
        slots: SlotMap,
        cluster_version: ClusterVersion | None = None,
    ) -> None:
        self._broker = broker
        self.proxy_id: Final = proxy_id
        self.slots: Final = slots
        """Maps each account to its partition."""
        self.cluster_version: Final = cluster_version or ClusterVersion()
        self.metrics: Final = TransferMetrics()
        """Counters of the transfers whose outcomes this process has returned."""
        self.monitor: Final = Monitor(["push"])
        self._loop = asyncio.get_running_loop()
        self._readers = Readers(broker, proxy_id)
        self._commands = Commands(broker, proxy_id, slots, self.monitor.hops["push"])
        self.assets: Final = AssetCache(self.query_partition, slots.partition_count)
        """Parses requests whose currency may be a custom asset."""
        self.currencies: Final = AccountCurrencies()
        self.openings: Final = OpeningSender(self._commands, slots)
        """Opens batches of accounts."""
        self.feed: Final = EventFeed(self._readers, slots.partition_counts)
        self.refunds: Final = Refunds(self.query_partition, slots)
        delivery = Delivery(self._commands)
        self._commands.on_batch_results = delivery.receive
        self._batch_sender = BatchSender(delivery, slots, self.query_partition)
        self._closed_timestamps = ClosedTimestamps(
            lambda command: self._commands.enqueue(command, SEQUENCE_WAIT_MS).waiter, slots
        )
        self._status_request: asyncio.Task[GatewayStatus] | None = None
        """The status request in progress."""
        self._roster: Roster = {}

    async def run(self) -> None:
        """Send commands and queries, and receive results and responses, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._readers.run())
            tasks.create_task(self._poll_status())
            tasks.create_task(self.assets.run())
            await self._commands.run()

    def require_version(self, since: Version, feature: str) -> None:
        """Raise Problem unless the release that introduced a feature has been turned on.

        The error is retryable, not a rejection: a proxy that noticed the finalization earlier may
        have accepted a copy of the same request.
        """
        if self.cluster_version.active < since:
            raise Problem(
                UPGRADE_NOT_FINALIZED,
                f"{feature} needs version {since}, and the upgrade to it is not finalized. Retry"
                " with the same id after the operator has run `ewallet upgrade finalize`.",
            )

    async def submit(
        self, command: Command, *, wait_ms: int, timing: Timing | None = None
    ) -> Result | None:
        """Send a command and return its result, or None if it is not known within `wait_ms`.

        A duplicate transfer or transaction returns its original outcome. A refund that doesn't
        cite its original's amounts yet gets them here. `timing` records the timestamps of the
        stages. Raise Problem if nothing was sent.
        """
        if not isinstance(command, PAYMENTS):
            return await self._commands.enqueue(command, wait_ms, timing).waiter
        started_s = perf_counter()
        terms = command.terms if type(command) is Transaction else None
        try:
            if isinstance(terms, Refund) and not terms.paid_minor:
                assert isinstance(command, Transaction)
                until_s = self._loop.time() + wait_ms / 1_000
                command = await self.refunds.cite(command, terms, until_s)
                left_ms = int((until_s - self._loop.time()) * 1_000)
                wait_ms = max(left_ms, min(wait_ms, WAIT_MS_MIN))
            held = self._commands.enqueue(command, wait_ms, timing)
            result = await held.waiter
        except Problem:
            self.metrics.failed += 1
            raise
        if result is None:
            self.metrics.pending += 1
            return None
        if result.duplicate:
            duplicates = {(command.from_account_id, command.transaction_id): result.sequence}
            found = await self._original_outcomes(duplicates, held.deadline_ms / 1_000)
            if not found:
                self.metrics.pending += 1
                return None
            (first,) = found.values()
            result = replace(
                result,
                rejection=first.rejection,
                balance_minor=first.balance_minor,
                sequence=first.sequence,
                at_ms=first.at_ms,
                coordination=first.coordination,
                to_sequence=first.to_sequence,
                transfer_index=first.transaction.rejected_index if first.transaction else None,
                sequences=first.sequences,
                paid_minor=first.amount_minor if type(terms) is UpTo and not first.rejection else 0,
            )
        self.metrics.record(perf_counter() - started_s, result.rejection)
        return result

    async def submit_all(
        self, transfers: Transfers, *, wait_ms: int, timing: Timing | None = None
    ) -> OutcomeColumns:
        """Send a batch, and return the outcomes of deciding its transfers one after the other.

        An outcome is PENDING if it is not known within `wait_ms`, or if the transfer could not be
        sent. The client should retry it.
        """
        started_s, until_s = perf_counter(), self._loop.time() + wait_ms / 1_000
        outcomes = await self._batch_sender.submit(transfers, wait_ms, timing)
        codes, duplicate = outcomes.codes, np.flatnonzero(outcomes.codes == DUPLICATE)
        if len(duplicate):
            keys = transfers.keys_of(duplicate)
            sequences = outcomes.sequences[duplicate].tolist()
            duplicates = dict(zip(keys, sequences, strict=True))
            until_s = max(until_s, self._loop.time() + _REPLAY_LOOKUP_S)
            found = await self._original_outcomes(duplicates, until_s)
            codes[duplicate] = [
                (found[key].rejection or COMPLETED) if key in found else PENDING for key in keys
            ]
        self.metrics.record_batch(perf_counter() - started_s, codes)
        return OutcomeColumns(codes, outcomes.replayed & (codes != PENDING))

    async def _original_outcomes(
        self, duplicates: Mapping[IdempotencyKey, int], until_s: float
    ) -> dict[IdempotencyKey, TransferResponse]:
        """Return those original outcomes of duplicate transfers that readers find in time.

        `duplicates` maps each key to a sequence at which readers know its outcome. `until_s` is a
        deadline on the event loop's clock.
        """
        by_partition: dict[int, list[IdempotencyKey]] = defaultdict(list)
        for key in duplicates:
            by_partition[self.slots.partition_of(key[0])].append(key)
        found: dict[IdempotencyKey, TransferResponse] = {}
        with suppress(TimeoutError, Problem):
            async with asyncio.timeout_at(until_s):
                for partition, keys in by_partition.items():
                    for at in range(0, len(keys), OUTCOMES_QUERY_KEYS_MAX):
                        chunk = keys[at : at + OUTCOMES_QUERY_KEYS_MAX]
                        query = OutcomesQuery(chunk, max(duplicates[key] for key in chunk))
                        response = await self.query_partition(partition, query)
                        # Otherwise the reader did not reach the sequence in time.
                        if isinstance(response, TransfersResponse):
                            for original in response.transfers:
                                found[original.from_account_id, original.transaction_id] = original
        return found

    def stop_waiting(self) -> None:
        """Time out all commands and queries in progress, and reject new commands."""
        self._commands.stop_waiting()
        self._batch_sender.stop_waiting()
        self._readers.stop_waiting()

    async def query(self, query: OneAccountQuery) -> Response:
        """Query a reader of the account's partition. Raise Problem if none responds in time.

        For a point-in-time query, close the timestamp first if the reader has no later event.
        """
        partition = self.slots.partition_of(query.account_id)
        response = await self.query_partition(partition, query)
        if isinstance(response, NotFound) and response.missing is Missing.LATER_EVENT:
            assert isinstance(query, AccountQuery | EntriesQuery | TransferQuery)
            assert query.at_ms is not None
            sequence = await self._closed_timestamps.close(partition, query.at_ms)
            # That sequence is newer than the first response, so it alone bounds the staleness.
            query = replace(
                query, min_sequence=max(sequence, query.min_sequence), consistency="stale"
            )
            response = await self.query_partition(partition, query)
        return response

    async def accounts(self, query: AccountsQuery) -> dict[str, AccountResponse]:
        """Return a page of accounts from all partitions, keyed and sorted by id.

        The last page is shorter than the query's limit. Raise Problem if a query fails.
        """
        if query.at_ms is None:
            responses = await self.query_all_partitions(query, AccountsResponse)
        else:
            cut = await self._cut(query.at_ms, query.consistency)
            at_cut = replace(query, consistency="stale")  # the cut's sequences bound the staleness
            responses = await self._query_cut(cut, at_cut, AccountsResponse)
        found = [account for response in responses for account in response.accounts.items()]
        return dict(sorted(found, key=itemgetter(0))[: query.limit])

    async def defined_assets(self, query: AssetsQuery) -> Assets:
        """Return the definitions of all custom assets. Raise Problem if the query fails."""
        return (await self._query_for(ASSET_PARTITION, query, AssetsResponse)).defined

    async def totals(self, at_ms: int | None = None) -> tuple[int, dict[str, Totals]]:
        """Return a timestamp, by default the present one, and the totals at it by currency.

        Raise Problem if the timestamp is in the future or can't be closed, or if a query fails.
        """
        cut = await self._cut(at_ms, "linearizable")
        parts: defaultdict[str, list[Totals]] = defaultdict(list)
        for response in await self._query_cut(cut, TotalsQuery(cut.at_ms), TotalsResponse):
            for currency, text in response.totals.items():
                parts[currency].append(decode_totals(text))
        return cut.at_ms, {currency: sum_totals(parts[currency]) for currency in sorted(parts)}

    async def _cut(self, at_ms: int | None, consistency: Consistency) -> Cut:
        clocks = await self.query_all_partitions(ClockQuery(consistency), ClockResponse)
        return await self._closed_timestamps.cut(clocks, at_ms)

    async def _query_cut(
        self, cut: Cut, query: AccountsQuery | TotalsQuery, kind: type[_T]
    ) -> list[_T]:
        """Query every partition, on a reader that has seen the cut's timestamp closed."""
        async with self._readers.merging(query):
            return [
                await self._query_for(partition, replace(query, min_sequence=sequence), kind)
                for partition, sequence in enumerate(cut.sequences)
            ]

    async def transfers(self, query: TransfersQuery) -> tuple[list[TransferResponse], Rank | None]:
        """Return a page of transfers from all partitions, newest first, and the next `before`.

        That is None on the last page. Only a search may have other short pages: it ends where the
        first partition stopped early, because older matches may be missing from there on. Raise
        Problem if a query fails.
        """
        found: list[TransferResponse] = []
        stops: list[Rank] = []
        async with self._readers.merging(query):
            for partition in range(self.slots.partition_count):
                page = await self._transfers_in(partition, query)
                found += page.transfers
                found.sort(key=attrgetter("rank"), reverse=True)
                del found[query.limit :]
                if page.stopped_at:
                    stops.append(page.stopped_at)
        if stop := max(stops, default=None):
            found = [each for each in found if each.rank >= stop]
        if len(found) == query.limit:
            return found, found[-1].rank
        return found, stop

    async def _transfers_in(self, partition: int, query: TransfersQuery) -> TransfersResponse:
        """Return one partition's page, which takes several responses if it has large payments."""
        page = await self._query_for(partition, query, TransfersResponse)
        found = page.transfers
        while page.stopped_at and not query.is_search:
            rest = replace(query, limit=query.limit - len(found), before=page.stopped_at)
            page = await self._query_for(partition, rest, TransfersResponse)
            found += page.transfers
        return TransfersResponse(found, page.stopped_at)

    async def query_all_partitions(self, query: Query, kind: type[_T]) -> list[_T]:
        """Query a reader of every partition. Raise Problem if a query fails.

        The queries are sequential, so a client that requests many listings does not starve others.
        """
        partitions = range(self.slots.partition_count)
        async with self._readers.merging(query):
            return [await self._query_for(partition, query, kind) for partition in partitions]

    async def _query_for(self, partition: int, query: Query, kind: type[_T]) -> _T:
        response = await self.query_partition(partition, query)
        if isinstance(response, NotFound):
            raise Problem(BY_MISSING[response.missing])
        assert isinstance(response, kind)
        return response

    async def query_partition(self, partition: int, query: Query) -> Response:
        """Query a reader of a partition. Raise Problem on timeout or overload."""
        return await self._readers.query(partition, query)

    async def reaches_quorum(self) -> bool:
        """Return whether a writer reports within 4 s that NATS has just stored its lease.

        Unlike a linearizable read, this appends nothing to a journal.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_QUORUM_WAIT_S):
                while True:
                    if any(each.has_quorum for each in (await self.status()).writers):
                        return True
                    await asyncio.sleep(_QUORUM_RETRY_S)  # noqa: TID251  # poll: it isn't announced
        return False

    async def status(self) -> GatewayStatus:
        """Collect the status of every process, which takes about 300 ms.

        Concurrent callers share one request (request coalescing).
        """
        if self._status_request is None or self._status_request.done():
            self._status_request = asyncio.create_task(self._collect_status())
        return await asyncio.shield(self._status_request)

    async def request_status(self, request: bytes, wait_s: float) -> GatewayStatus:
        """Send a status request to every process, and return what arrives within `wait_s`."""
        responses = await asyncio.gather(
            *(
                self._broker.request_all(status_subject(role), request, timeout_s=wait_s)
                for role in ("writer", "reader", "proxy")
            ),
            return_exceptions=True,
        )
        reports = [report for role in responses if isinstance(role, list) for report in role]
        return gateway_status(
            _decodable(reports, self.slots.partition_count), is_connected=self._broker.is_connected
        )

    async def _collect_status(self) -> GatewayStatus:
        status = await self.request_status(b"", _STATUS_WAIT_S)
        self._commands.admission = Admission(status.writers, is_full=status.is_full)
        self._roster = enrol(self._roster, status, self._loop.time())
        return status

    async def _poll_status(self) -> None:
        while True:
            status = await self.status()
            self._roster, lines = observe(self._roster, status, self._loop.time())
            for line in lines:
                _log.log(line.level, "%s", line.message, extra={"fields": line.fields})
            await asyncio.sleep(_STATUS_EVERY_S)  # noqa: TID251  # poll: outages are not announced


def _decodable(reports: Iterable[bytes], partition_count: int) -> Iterator[ServiceStatus]:
    """Yield the reports that this version can decode."""
    for report in reports:
        try:
            yield decode_status(report, partition_count)
        except msgspec.DecodeError as error:
            _log.warning("A status can't be read: %s. Run all services of one version.", error)
