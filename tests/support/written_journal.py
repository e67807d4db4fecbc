"""Writes journals into the store of a real nats-server, which is then stopped."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client

from contracts.subjects import journal_subject
from infra.broker.nats.streams import journal_config
from tests.support.connections import DEADLINE_S
from tests.support.single_server import single_server

FRAMES = [b"one", b"two", b"three"]


def write_journal(
    store: Path,
    partition: int,
    payloads: Sequence[bytes],
    *,
    settings: dict[str, Any] | None = None,
    delete: int | None = None,
    truncate_to: int | None = None,
) -> None:
    """Start a server on `store`, append to a journal, and stop the server.

    `delete` is a stream sequence to delete. `truncate_to` is one before which all are deleted.
    """

    async def write(client: Client) -> None:
        jetstream = client.jetstream(timeout=DEADLINE_S)
        config = journal_config(partition, replicas=1) | (settings or {})
        created = await client.request(
            f"$JS.API.STREAM.CREATE.{config['name']}",
            json.dumps(config).encode(),
            timeout=DEADLINE_S,
        )
        assert "error" not in json.loads(created.data), created.data
        subject = journal_subject(partition)
        for payload in payloads:
            await jetstream.publish(subject, payload)
        if delete is not None:
            await jetstream.delete_msg(config["name"], delete)
        if truncate_to is not None:
            await jetstream.purge_stream(config["name"], seq=truncate_to)

    with single_server(store) as server:
        asyncio.run(_with_client(server.url, write))


async def _with_client(url: str, work: Callable[[Client], Awaitable[None]]) -> None:
    client = await nats.connect(url, allow_reconnect=False, connect_timeout=int(DEADLINE_S))
    try:
        await work(client)
    finally:
        await client.close()
