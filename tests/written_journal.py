"""Writes journals into the store of a real nats-server, which is then stopped."""

import asyncio
import json
import socket
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client

from contracts.subjects import journal_subject
from ewallet.host.ports import free_loopback_ports
from ewallet.nats.binary import find_nats_server
from infra.broker.nats.streams import journal_config
from tests.connections import DEADLINE_S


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

    with _server(store) as port:
        asyncio.run(_with_client(port, write))


@contextmanager
def _server(store: Path) -> Iterator[int]:
    """Run a nats-server that fsyncs every write, yield its port, and stop it."""
    (port,) = free_loopback_ports(1)
    store.mkdir(parents=True, exist_ok=True)
    settings = store.parent / f"{store.name}.conf"
    settings.write_text(
        f'listen: "127.0.0.1:{port}"\njetstream {{ store_dir: "{store}", sync_interval: always }}\n'
    )
    with subprocess.Popen(
        [find_nats_server(None), "-c", settings],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    ) as server:
        try:
            _await_listener(port)
            yield port
        finally:
            server.terminate()


def _await_listener(port: int) -> None:
    """Return when the server accepts connections, which is after its recovery."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S).close()
        except ConnectionRefusedError as error:
            if time.monotonic() > deadline:
                raise TimeoutError(f"nothing listens on port {port}") from error
            time.sleep(0.01)
        else:
            return


async def _with_client(port: int, work: Callable[[Client], Awaitable[None]]) -> None:
    url = f"nats://127.0.0.1:{port}"
    client = await nats.connect(url, allow_reconnect=False, connect_timeout=int(DEADLINE_S))
    try:
        await work(client)
    finally:
        await client.close()
