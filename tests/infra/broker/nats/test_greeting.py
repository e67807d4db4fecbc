"""Nothing that arrives before TLS is believed.

A relay on the path to a real server tampers with the unencrypted greeting. It has no key.
"""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import pytest
import uvloop
from msgspec.structs import replace

from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.messages import had_no_responders
from infra.broker.port import NoResponseError
from infra.runtime.only_reader import is_only_reader, server_name_suffix
from tests.support.certificates import Pair, make_certificate
from tests.support.connections import DEADLINE_S, LONG_TIMEOUTS, connected
from tests.support.single_server import single_server

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.xdist_group("greeting")]

FORGED: Final = b"PONG\r\n" + b"".join(b"MSG pay %d 6\r\nforged\r\n" % sid for sid in range(1, 9))
"""The response to the login, and a message for every subscription that the client may have."""


class Attacker:
    """A relay that can change greetings, and send bytes between a greeting and the handshake."""

    relaying: asyncio.Future[Any]
    """Done when the latest connection has ended."""

    def __init__(self, server_url: str, certificate: Pair) -> None:
        self.certificate = certificate
        self.fields: dict[str, Any] = {}
        """Overwrite those of every greeting."""
        self.greeting = b""
        """Replaces the next greeting."""
        self.injected = b""
        """Follows the next greeting, after `iterations` of the event loop."""
        self.iterations = 0
        self.accepted = 0
        self.overheard = b""
        self._port = urlsplit(server_url).port
        self._writers: list[asyncio.StreamWriter] = []

    @asynccontextmanager
    async def victim(self) -> AsyncIterator[NatsBroker]:
        """Connect a writer through this relay."""
        async with (
            asyncio.timeout(DEADLINE_S),
            await asyncio.start_server(self._relay, "127.0.0.1", 0) as relay,
        ):
            try:
                async with connected(
                    f"tls://127.0.0.1:{relay.sockets[0].getsockname()[1]}",
                    password="secret",  # noqa: S106
                    ca_file=str(self.certificate.certificate),
                    limits=replace(LONG_TIMEOUTS, reconnect_pause_s=0),
                ) as broker:
                    yield broker
            finally:
                self._cut()

    async def force_reconnect(self, broker: NatsBroker) -> None:
        """Cut the connection, and wait until a request passes through a new one."""
        await self.cut_and_greet()
        await broker.connected()
        await broker.api("INFO")

    async def cut_and_greet(self) -> None:
        """Cut the connection, and wait until a new one has been greeted."""
        previous = self.relaying
        self._cut()
        while self.relaying is previous:  # noqa: ASYNC110  # no event to await
            await asyncio.sleep(0.01)

    def _cut(self) -> None:
        while self._writers:
            self._writers.pop().transport.abort()

    async def _relay(
        self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter
    ) -> None:
        self.accepted += 1
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self._port)
        self._writers += (to_client, to_server)
        info = json.loads((await from_server.readline()).removeprefix(b"INFO ")) | self.fields
        to_client.write(self.greeting or f"INFO {json.dumps(info)}\r\n".encode())
        self.greeting = b""
        for _ in range(self.iterations):
            await asyncio.sleep(0)
        to_client.write(self.injected)
        self.injected = b""
        self.relaying = asyncio.gather(
            self._forward(from_client, to_server), self._forward(from_server, to_client)
        )
        await self.relaying

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while (data := await reader.read(65_536)) and not writer.is_closing():
                self.overheard += data
                writer.write(data)
        writer.transport.abort()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Pair]]:
    folder = tmp_path_factory.mktemp("greeting")
    certificate = make_certificate(folder)
    with single_server(folder / "store", certificate=certificate) as running:
        yield running.url, certificate


@pytest.fixture
def attacker(server: tuple[str, Pair]) -> Attacker:
    return Attacker(*server)


@pytest.mark.parametrize(
    "new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"]
)
def test_a_message_between_the_greeting_and_the_handshake_is_never_delivered(
    attacker: Attacker, new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    """The message arrives at each moment, from with the greeting to after the client's hello."""

    async def attack() -> None:
        received = asyncio.Queue[bytes]()
        async with attacker.victim() as broker:
            await broker.subscribe("pay", received.put_nowait)
            for iterations in range(10):
                accepted = attacker.accepted
                attacker.injected = FORGED
                attacker.iterations = iterations
                await attacker.force_reconnect(broker)
                await broker.publish("pay", b"genuine")
                assert await received.get() == b"genuine"
                assert attacker.accepted >= accepted + 2, "the first connection is rejected"

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(attack())


async def test_a_host_that_a_greeting_names_gets_no_password(attacker: Attacker) -> None:
    stolen = []
    trusted = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    trusted.load_cert_chain(attacker.certificate.certificate, attacker.certificate.key)

    async def steal(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b'INFO {"tls_required": true, "auth_required": true}\r\n')
        await writer.start_tls(trusted)
        stolen.append(await reader.readline())
        writer.transport.abort()

    async with await asyncio.start_server(steal, "127.0.0.1", 0) as thief:
        attacker.fields = {"connect_urls": [f"localhost:{thief.sockets[0].getsockname()[1]}"]}
        async with attacker.victim() as broker:
            for _ in range(2):
                await attacker.force_reconnect(broker)
    assert stolen == []


async def test_a_forged_server_name_does_not_let_a_reader_skip_the_read_index(
    attacker: Attacker, tmp_path: Path
) -> None:
    async with attacker.victim() as broker:
        true_name = broker.server_name
    assert true_name
    attacker.fields = {"server_name": server_name_suffix(tmp_path)}
    async with attacker.victim() as broker:
        assert not is_only_reader(broker.server_name, tmp_path)
        await attacker.force_reconnect(broker)
        assert broker.server_name == true_name


@pytest.mark.parametrize(
    "fields",
    [
        {"version": "1.0.0"},
        {"tls_required": False, "tls_available": True, "version": "1.0.0"},
        {"max_payload": 1},
        {"headers": False},
    ],
    ids=str,
)
async def test_a_greeting_cannot_disable_a_connection(
    attacker: Attacker, fields: dict[str, Any]
) -> None:
    attacker.fields = fields
    async with attacker.victim() as broker:
        for _ in range(2):
            with pytest.raises(NoResponseError) as failure:
                await broker.request("nobody", b"data", timeout_s=DEADLINE_S, headers={"A": "b"})
            assert had_no_responders(failure.value)
            await attacker.force_reconnect(broker)


@pytest.mark.parametrize(
    "greeting",
    [b"INFO\r\n", b"INFO []\r\n", b"INFO " + 100_000 * b"x"],
    ids=["empty", "no object", "endless"],
)
async def test_a_client_keeps_reconnecting_after_a_malformed_greeting(
    attacker: Attacker, greeting: bytes
) -> None:
    async with attacker.victim() as broker:
        attacker.greeting = greeting
        await attacker.force_reconnect(broker)
        assert broker.is_connected


async def test_a_reconnect_is_not_downgraded_to_plain_text(attacker: Attacker) -> None:
    async with attacker.victim() as broker:
        attacker.greeting = b'INFO {"auth_required": true}\r\n'
        await attacker.force_reconnect(broker)
    assert attacker.overheard
    assert b"secret" not in attacker.overheard


async def test_a_client_that_closes_before_the_handshake_sends_nothing(attacker: Attacker) -> None:
    """A subscription waits for the next connection, and its subject may be a secret inbox."""
    async with attacker.victim() as broker:
        attacker.greeting = b"INFO, of which the client awaits the rest"
        await attacker.cut_and_greet()
        await broker.subscribe("secret", print)
        await broker.close()
        await attacker.relaying
    assert b"secret" not in attacker.overheard
