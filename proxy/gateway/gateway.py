"""Send commands to writers, and ask readers and all other processes."""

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

from broker.port import Broker
from contracts.identifiers import Name
from contracts.limits import OUTCOMES_QUERY_NAMES_MAX, SEQUENCE_WAIT_MS
from contracts.messages.commands import Command, Transfer
from contracts.messages.lists import COMPLETED, REPEATED
from contracts.messages.queries import (
    AccountAnswer,
    AccountQuery,
    AccountsAnswer,
    AccountsQuery,
    Answer,
    CreditStepsQuery,
    EntriesQuery,
    Missing,
    NotFound,
    OutcomesQuery,
    Query,
    TransferAnswer,
    TransferQuery,
    TransfersAnswer,
    TransfersQuery,
)
from contracts.messages.results import Result
from contracts.messages.status import (
    ProxyStatus,
    ReaderStatus,
    ServiceStatus,
    WriterStatus,
    decode_status,
)
from contracts.partitioning import SlotMap
from contracts.subjects import status_subject
from proxy.answers.outcomes import PENDING, BatchResult
from proxy.answers.overview import GatewayStatus
from proxy.answers.pace import Pace
from proxy.answers.timing import Timing
from proxy.gateway.bulk import Bulk
from proxy.gateway.closed import Closed
from proxy.gateway.commands import Commands
from proxy.gateway.past import Past
from proxy.gateway.readers import Readers
from proxy.problems import BY_MISSING, Problem
from proxy.requests.columns import Transfers

_log = logging.getLogger(__name__)

_T = TypeVar("_T")

_STATUS_WAIT_S: Final = 0.3
_STATUS_EVERY_S: Final = 2.0
"""Pause between two status requests, which tell what the writers refuse."""


OneAccountQuery = AccountQuery | EntriesQuery | TransferQuery | CreditStepsQuery
"""Queries about one account. The readers of its partition answer them."""


class Gateway:
    """Sends commands to writers and queries to readers. There is one in each proxy process."""

    def __init__(self, broker: Broker, proxy_id: str, slots: SlotMap) -> None:
        self._broker = broker
        self.slots: Final = slots
        """The partition of each account."""
        self.pace: Final = Pace()
        """Counters of the transfers that this process has answered."""
        self._loop = asyncio.get_running_loop()
        self._commands = Commands(broker, proxy_id, slots)
        self._readers = Readers(broker)
        self._bulk = Bulk(self._commands, slots)
        self._commands.lists_answered = self._bulk.receive
        self._past = Past(lambda command: self._commands.hold(command, SEQUENCE_WAIT_MS).waiter)
        self._status_request: asyncio.Task[GatewayStatus] | None = None
        """The status request that is under way."""

    async def run(self) -> None:
        """Receive results and send commands until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._learn_what_is_closed())
            await self._commands.run()

    async def submit(
        self, command: Command, *, wait_ms: int, timing: Timing | None = None
    ) -> Result | None:
        """Send a command and return its result, or None if it is not known within wait_ms.

        `timing` gets the moments of its stages. Raise Problem if nothing was sent.
        """
        began_s = perf_counter()
        held = self._commands.hold(command, wait_ms, timing)
        result = await held.waiter
        if result is None or not isinstance(command, Transfer):
            return result
        if result.repeated:
            repeat = {(command.from_account_id, command.transaction_id): result.sequence}
            found = await self._first_outcomes(repeat, held.deadline_ms / 1_000)
            if not found:
                return None
            (first,) = found.values()
            result = replace(
                result,
                rejection=first.rejection,
                balance_minor=first.balance_minor,
                sequence=first.sequence,
                at_ms=first.at_ms,
                coordination=first.coordination,
            )
        is_refused = result.rejection is not None
        self.pace.note(perf_counter() - began_s, completed=not is_refused, refused=is_refused)
        return result

    async def submit_all(self, transfers: Transfers, *, wait_ms: int) -> BatchResult:
        """Send transfers in their order, and return their outcomes in the same order.

        An outcome is PENDING if it is not known within wait_ms, or if nothing could be sent. Its
        client then repeats it.
        """
        began_s, until_s = perf_counter(), self._loop.time() + wait_ms / 1_000
        outcomes = await self._bulk.submit(transfers, wait_ms)
        codes, repeated = outcomes.codes, np.flatnonzero(outcomes.codes == REPEATED)
        if len(repeated):
            names = transfers.names(repeated)
            sequences = outcomes.sequences[repeated].tolist()
            repeats = dict(zip(names, sequences, strict=True))
            found = await self._first_outcomes(repeats, until_s)
            codes[repeated] = [
                (found[name].rejection or COMPLETED) if name in found else PENDING for name in names
            ]
        completed = int(np.count_nonzero(codes == COMPLETED))
        refused = len(codes) - completed - int(np.count_nonzero(codes == PENDING))
        self.pace.note(perf_counter() - began_s, completed=completed, refused=refused)
        return BatchResult(codes, outcomes.replayed & (codes != PENDING))

    async def _first_outcomes(
        self, repeats: Mapping[Name, int], until_s: float
    ) -> dict[Name, TransferAnswer]:
        """Return the first outcomes of repeated transfers, as far as readers find them in time.

        Each comes with a sequence at which readers know its first outcome. `until_s` is a time of
        the event loop's clock.
        """
        by_partition: dict[int, list[Name]] = defaultdict(list)
        for name in repeats:
            by_partition[self.slots.partition_of(name[0])].append(name)
        found: dict[Name, TransferAnswer] = {}
        with suppress(TimeoutError, Problem):
            async with asyncio.timeout_at(until_s):
                for partition, names in by_partition.items():
                    for at in range(0, len(names), OUTCOMES_QUERY_NAMES_MAX):
                        some = names[at : at + OUTCOMES_QUERY_NAMES_MAX]
                        query = OutcomesQuery(some, max(repeats[name] for name in some))
                        answer = await self.ask_partition(partition, query)
                        if isinstance(answer, TransfersAnswer):  # it reached the sequence in time
                            for each in answer.transfers:
                                found[each.from_account_id, each.transaction_id] = each
        return found

    def stop_waiting(self) -> None:
        """End all waits as if their time were up, and refuse further commands."""
        self._commands.stop_waiting()
        self._bulk.stop_waiting()
        self._readers.stop_waiting()

    async def ask(self, query: OneAccountQuery) -> Answer:
        """Ask a reader of the account's partition. Raise Problem if none answers in time."""
        partition = self.slots.partition_of(query.account_id)
        answer = await self.ask_partition(partition, query)
        if isinstance(answer, NotFound) and answer.missing is Missing.LATER_EVENT:
            assert isinstance(query, AccountQuery | EntriesQuery | TransferQuery)
            assert query.at_ms is not None
            sequence = await self._past.close(partition, query.account_id, query.at_ms)
            query = replace(query, min_sequence=max(sequence, query.min_sequence))
            answer = await self.ask_partition(partition, query)
        return answer

    async def accounts(self, query: AccountsQuery) -> dict[str, AccountAnswer]:
        """Return accounts of all partitions by their ids, and in that order. Raise Problem.

        The last page is shorter than the query's limit.
        """
        answers = await self.ask_everywhere(query, AccountsAnswer)
        found = [account for answer in answers for account in answer.accounts.items()]
        return dict(sorted(found, key=itemgetter(0))[: query.limit])

    async def transfers(self, query: TransfersQuery) -> list[TransferAnswer]:
        """Return transfers of all partitions, newest first. Raise Problem.

        The next page begins before `rank` of the last one. The last page is shorter than the
        query's limit.
        """
        answers = await self.ask_everywhere(query, TransfersAnswer)
        found = [transfer for answer in answers for transfer in answer.transfers]
        return sorted(found, key=attrgetter("rank"), reverse=True)[: query.limit]

    async def ask_everywhere(self, query: Query, kind: type[_T]) -> list[_T]:
        """Ask a reader of each partition, one after the other, or raise Problem.

        So a client that asks for many lists leaves room for the queries of others.
        """
        found: list[_T] = []
        for partition in range(self.slots.partition_count):
            answer = await self.ask_partition(partition, query)
            if isinstance(answer, NotFound):
                raise Problem(BY_MISSING[answer.missing])
            assert isinstance(answer, kind)
            found.append(answer)
        return found

    async def ask_partition(self, partition: int, query: Query) -> Answer:
        """Ask a reader of a partition, or raise Problem."""
        return await self._readers.ask(partition, query)

    async def status(self) -> GatewayStatus:
        """Ask every process for its status, which takes about 300 ms.

        Simultaneous callers share one request.
        """
        if self._status_request is None or self._status_request.done():
            self._status_request = asyncio.create_task(self._ask_status())
        return await asyncio.shield(self._status_request)

    async def _ask_status(self) -> GatewayStatus:
        answers = await asyncio.gather(
            *(
                self._broker.request_all(status_subject(role), b"", timeout_s=_STATUS_WAIT_S)
                for role in ("writer", "reader", "proxy")
            ),
            return_exceptions=True,
        )
        found = [status for role in answers if isinstance(role, list) for status in _readable(role)]
        status = GatewayStatus(
            writers=[status for status in found if isinstance(status, WriterStatus)],
            readers=[status for status in found if isinstance(status, ReaderStatus)],
            is_connected=self._broker.is_connected,
            proxies=[status for status in found if isinstance(status, ProxyStatus)],
        )
        self._commands.closed = Closed(status.writers, is_full=status.is_full)
        return status

    async def _learn_what_is_closed(self) -> None:
        while True:
            await self.status()
            await asyncio.sleep(_STATUS_EVERY_S)  # noqa: TID251  # a fault sends no message


def _readable(reports: Iterable[bytes]) -> Iterator[ServiceStatus]:
    """Yield the reports that this version can read."""
    for report in reports:
        try:
            yield decode_status(report)
        except msgspec.DecodeError as error:
            _log.warning("A status can't be read: %s. Run all services of one version.", error)
