"""An append that its stream's former leader will never acknowledge times out early."""

import asyncio
from pathlib import Path

import nats
import pytest

from contracts.subjects import LEADER_ELECTED, journal_stream, journal_subject
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import AppendTimeoutError
from tests.infra.broker.implementations import all_sent, over_nats
from tests.support.connections import DEADLINE_S

PARTITION = 7
"""No stream stores its journal here: the test responds in place of its leaders."""


@pytest.mark.server
async def test_after_an_election_appends_are_acknowledged_or_time_out_quickly(
    tmp_path: Path,
) -> None:
    """Long before their own deadline. Other streams' appends are left alone."""
    async with over_nats(tmp_path) as connect, asyncio.timeout(DEADLINE_S):
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        await broker.consume(journal_stream(0), after=None)  # it hears of elections now
        address = broker._client.connected_url  # noqa: SLF001  # no public accessor
        assert address is not None
        leader = await nats.connect(address.geturl())
        taken = [
            await leader.subscribe(journal_subject(partition))
            for partition in (PARTITION, PARTITION + 1)
        ]
        await all_sent(leader)
        lost, answered, other = [
            await broker.append(journal_subject(partition), b"frame", expected_last_sequence=0)
            for partition in (PARTITION, PARTITION, PARTITION + 1)
        ]
        _, received = [await taken[0].next_msg(DEADLINE_S) for _ in range(2)]
        await leader.publish(f"{LEADER_ELECTED}.{journal_stream(PARTITION)}", b"{}")
        await received.respond(b'{"stream": "EVT_7", "seq": 1}')
        assert await answered == 1
        with pytest.raises(AppendTimeoutError, match="new leader"):
            await lost
        assert not other.done()
        await (await taken[1].next_msg(DEADLINE_S)).respond(b'{"stream": "EVT_8", "seq": 1}')
        assert await other == 1
        await leader.close()
