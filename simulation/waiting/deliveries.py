"""What a client learns from a delivery: which events exist, and whether the wallet is current."""

from collections.abc import Iterator

import numpy as np

from contracts.messages.commands import Transfer
from contracts.messages.queries import AccountQuery, EntriesQuery, Missing, NotFound, TransferQuery
from contracts.messages.results import Result
from contracts.rejections import KEY_NOT_CONSUMED, PROVISIONAL
from proxy.gateway.feed import Page
from proxy.live.send_queue import Update
from proxy.requests.columns import Transfers
from proxy.responses.outcomes import PENDING, OutcomeColumns
from simulation.audit.books import Books
from simulation.processes import Delivery

type Position = tuple[int, int]
"""A partition, and the sequence of an event in it."""


def positions_in(delivery: Delivery, books: Books) -> Iterator[Position]:
    """Yield events that a delivery reveals, among them the latest one of each partition."""
    request = delivery.request
    match delivery.response:
        case Result() as result:
            yield books.partition_of(request.routing_account_id), result.sequence  # type: ignore[attr-defined]
            yield from result.sequences
            if isinstance(request, Transfer):
                yield books.partition_of(request.to_account_id), result.to_sequence
        case OutcomeColumns() as outcomes:
            assert isinstance(request, Transfers)
            yield from _decided_in(request, outcomes, books)
        case Update() as update:
            yield books.partition_of(update.account_id), update.message["sequence"]  # type: ignore[typeddict-item]
        case Page() as page:
            yield from ((each.partition, each.record.sequence) for each in page.records)
        case (int() as at_ms, dict()):  # the totals
            for account_id, account in books.accounts.items():
                sequences = (line.sequence for line in account.lines if line.at_ms <= at_ms)
                yield books.partition_of(account_id), max(sequences, default=0)
        case response:
            yield from _stated_in(response)


def is_linearizable_read(delivery: Delivery) -> bool:
    """Return whether a delivery claims to have all that was acknowledged before its request."""
    query = delivery.request
    response = delivery.response
    if not isinstance(query, AccountQuery | EntriesQuery | TransferQuery):
        return False
    is_unavailable = isinstance(response, NotFound) and response.missing is Missing.JOURNAL_END
    return query.consistency == "linearizable" and query.at_ms is None and not is_unavailable


def _decided_in(batch: Transfers, outcomes: OutcomeColumns, books: Books) -> Iterator[Position]:
    """Yield the events of a batch's outcomes, which state no sequences themselves."""
    undecided = [PENDING, *PROVISIONAL, *KEY_NOT_CONSUMED]
    for key in batch.keys_of(np.flatnonzero(~np.isin(outcomes.codes, undecided))):
        transfer = books.transfers.get(key)
        if transfer is not None and transfer.ending is not None:
            yield books.partition_of(key[0]), transfer.ending.sequence


def _stated_in(response: object) -> Iterator[Position]:
    """Yield the positions that a query's response states, or each response in a listing."""
    if isinstance(response, dict):
        response = list(response.values())
    if isinstance(response, list | tuple):
        for each in response:
            yield from _stated_in(each)
    elif hasattr(response, "partition") and hasattr(response, "sequence"):
        yield response.partition, response.sequence
