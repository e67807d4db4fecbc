"""Queries wait a limited time for events that have not arrived yet."""

import asyncio
from pathlib import Path

import pytest

from contracts.messages.queries import (
    AccountQuery,
    ChangesQuery,
    ChangesResponse,
    EntriesQuery,
    Gap,
    Missing,
    NotFound,
    TransferQuery,
    TransferResponse,
)
from tests.reader.histories import (
    issuer_and_anna,
    transfer,
)
from tests.reader.running import Journals, Running


async def test_a_query_waits_for_the_sequence_that_it_requires(tmp_path: Path) -> None:
    journals, writer = Journals(), issuer_and_anna()
    await journals.append(writer.frames)
    frame = writer.write([("p1", 1, [transfer("issuer", "anna", 7, "t1")])])
    tip = writer.tip.sequence
    async with Running(journals, tmp_path) as reader:
        waiting = [
            asyncio.create_task(reader.query(query))
            for query in (
                AccountQuery("anna", min_sequence=tip),
                AccountQuery("anna", at_sequence=tip),
                EntriesQuery("anna", 10, min_sequence=tip),
                TransferQuery("issuer", "t1", min_sequence=tip),
            )
        ]
        assert await reader.query(AccountQuery("anna")) == writer.books.account("anna", 3, tip=tip)
        assert not any(task.done() for task in waiting)
        await journals.append([frame])
        now, then, entries, outcome = [await task for task in waiting]
        assert now == then == writer.books.account("anna", tip, tip=tip)
        assert entries == writer.books.entries("anna", 10, None, tip=tip)
        assert outcome == writer.books.transfer("issuer", "t1", tip=tip)


@pytest.mark.virtual_time
async def test_a_sequence_that_never_arrives_is_reported_as_missing(tmp_path: Path) -> None:
    journals, writer = Journals(), issuer_and_anna()
    await journals.append(writer.frames)
    async with Running(journals, tmp_path) as reader:
        response = await reader.query(AccountQuery("anna", min_sequence=2**62))
        assert response == NotFound(0, writer.tip.sequence, Missing.SEQUENCE)
        changes = await reader.query(ChangesQuery([Gap("anna", 2**62)], 9))
        assert isinstance(changes, ChangesResponse)
        assert changes.sequence == writer.tip.sequence


async def test_a_transfer_that_is_not_finished_is_reported_as_unfinished(
    tmp_path: Path,
) -> None:
    """With choreography, the amount has left the payer and is in transit."""
    journals, writer = Journals(), issuer_and_anna()
    writer.write([("p1", 1, [transfer("issuer", "remote", 7, "t1")])])
    await journals.append(writer.frames)
    async with Running(journals, tmp_path) as reader:
        response = await reader.query(TransferQuery("issuer", "t1"))
        assert isinstance(response, TransferResponse)
        assert (response.is_finished, response.rejection, response.balance_minor) == (
            False,
            None,
            -7,
        )
        assert (response.sequence, len(response.steps)) == (writer.tip.sequence, 1)
