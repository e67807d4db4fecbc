"""When NATS has no quorum, stale reads continue and linearizable reads fail."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from contracts.messages.queries import AccountQuery, AccountResponse, Missing, NotFound
from contracts.subjects import journal_stream, journal_subject
from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.reader_consumers import serve_reader_consumers
from infra.broker.port import AppendRejectedError, NoResponseError
from infra.runtime.settings import JournalSettings
from proxy.gateway.readers import Readers
from reader.bootstrap import serve_on
from tests.connections import DEADLINE_S, connected
from tests.nats_cluster import RETRY_S, SERVERS, clustered, leader_of
from tests.proxy.world import running
from tests.reader.histories import issuer_and_anna
from writer.bootstrap import provide

pytestmark = [pytest.mark.server, pytest.mark.faults, pytest.mark.elections]

STREAM: Final = journal_stream(0)


async def test_without_a_quorum_only_stale_reads_are_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The surviving replica reports its own end of the journal, which readers must not trust."""
    with clustered(tmp_path / "cluster", 1) as cluster:
        async with connected(",".join(cluster.nats_urls("writer")), replicas=SERVERS) as writer:
            await provide(writer, 1)
            for last, frame in enumerate(issuer_and_anna().frames):
                await append(writer, frame, last)
            survivor = (await leader_of(STREAM, writer) + 1) % SERVERS
        async with (
            asyncio.timeout(DEADLINE_S),
            connected(cluster.nats_urls("writer")[survivor]) as writer,
            connected(cluster.nats_urls("reader")[survivor], "reader") as reader,
            connected(cluster.nats_urls("proxy")[survivor], "proxy") as proxy,
        ):
            await serve_reader_consumers(writer, [0])
            readers, ready = Readers(proxy, "test"), asyncio.Event()
            settings = JournalSettings(partition_count=1, data_dir=tmp_path / "reader")
            async with (
                running(readers.run()),
                running(serve_on(reader, settings, asyncio.Event(), ready.set)),
            ):
                await ready.wait()
                before = await readers.query(0, AccountQuery("anna"))
                for number in set(range(SERVERS)) - {survivor}:
                    cluster.kill(number)
                await until_leaderless(writer)
                monkeypatch.setattr("reader.queries.dispatcher.QUERY_WAIT_S", 0.5)
                linearizable = await readers.query(0, AccountQuery("anna"))
                stale = await readers.query(0, AccountQuery("anna", consistency="stale"))
    assert isinstance(before, AccountResponse)
    assert linearizable == NotFound(0, before.sequence, Missing.JOURNAL_END)
    assert stale == before


async def append(broker: NatsBroker, frame: bytes, last: int) -> None:
    """Store a frame. A new stream accepts none until all servers know where its leader is."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            with suppress(AppendRejectedError):
                await (await broker.append(journal_subject(0), frame, expected_last_sequence=last))
                return
            await asyncio.sleep(RETRY_S)


async def until_leaderless(broker: NatsBroker) -> None:
    """Return once the journal's replica has given up on its leader, and responds itself."""
    while True:
        with suppress(NoResponseError):
            if "state" in await broker.api(f"STREAM.INFO.{STREAM}"):
                return
        await asyncio.sleep(RETRY_S)
