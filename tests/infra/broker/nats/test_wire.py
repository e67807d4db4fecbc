"""Sending on a broken connection raises nothing. Reading notices the loss.

The tests run on both event loops, because uvloop raises other errors than asyncio.
"""

import asyncio
import gc
import socket
import struct
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from urllib.parse import urlparse

import pytest
import uvloop
from nats.aio.client import Client, ServerVersion

from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.streams import check_version
from infra.broker.nats.wire import Message, Wire, run_with_timeout
from infra.broker.port import DisconnectedError, FatalBrokerError, NoResponseError
from tests.support.connections import DEADLINE_S, connected

RESET = struct.pack("ii", 1, 0)
"""SO_LINGER of a socket that is reset when it is closed, as by a process that is killed."""
INFO = b'INFO {"server_id":"s","version":"2.15.1","max_payload":1048576,"headers":true}\r\n'

Loop = Callable[[Callable[[], Awaitable[None]]], None]


def on_asyncio(work: Callable[[], Awaitable[None]]) -> None:
    with asyncio.Runner() as runner:
        runner.run(_bounded(work))


def on_uvloop(work: Callable[[], Awaitable[None]]) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_bounded(work))


async def _bounded(work: Callable[[], Awaitable[None]]) -> None:
    async with asyncio.timeout(DEADLINE_S):
        await work()


@pytest.fixture(autouse=True)
def _flush_never_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a flush that hangs last until the deadline ends the test. nats-py gives up after 10 s."""
    monkeypatch.setattr(Client.flush, "__defaults__", (10 * int(DEADLINE_S),))


def _reset(writer: asyncio.StreamWriter) -> None:
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    writer.transport.abort()


class Peer:
    """A server that speaks enough of the protocol for a connection, until it resets it."""

    def __init__(self) -> None:
        self.url = ""
        self.ended = asyncio.Event()
        """Whether a client has ended a connection."""
        self.is_dropping = False
        """While set, each connection is reset at its first ping after the handshake."""
        self.dropped = asyncio.Semaphore(0)
        self.lines: list[bytes] = []
        """All lines that clients have sent."""
        self.greetings: list[bytes] = []
        """What the next connections get instead of INFO."""
        self.logins_to_reset = 0
        """So many of the next connections are reset when the client logs in."""
        self._writers: list[asyncio.StreamWriter] = []

    async def start(self) -> asyncio.Server:
        server = await asyncio.start_server(self._talk, "127.0.0.1", 0)
        self.url = f"nats://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        return server

    def reset(self) -> None:
        for writer in self._writers:
            _reset(writer)

    @property
    def open_connections(self) -> int:
        return sum(not writer.is_closing() for writer in self._writers)

    async def force_reconnect(self, broker: NatsBroker) -> None:
        """Reset a client's connection, and wait until it has another."""
        accepted = len(self._writers)
        self.reset()
        while len(self._writers) == accepted:  # noqa: ASYNC110  # no event to await
            await asyncio.sleep(0.01)
        await broker.connected()

    async def _talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        writer.write(self.greetings.pop() if self.greetings else INFO)
        is_greeted = False
        try:
            while line := await reader.readline():
                self.lines.append(line)
                if line != b"PING\r\n":
                    continue
                if self.logins_to_reset and not is_greeted:
                    self.logins_to_reset -= 1
                    _reset(writer)
                    return
                if self.is_dropping and is_greeted:
                    _reset(writer)
                    self.dropped.release()
                    return
                writer.write(b"PONG\r\n")
                is_greeted = True
        except ConnectionError:
            pass
        finally:
            writer.close()
            self.ended.set()


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
def test_writing_to_a_broken_connection_raises_nothing(run: Loop) -> None:
    async def work() -> None:
        peer = Peer()
        wire: Any = Wire()  # nats-py leaves much of it untyped
        async with await peer.start():
            await wire.connect(urlparse(peer.url), 1_024, int(DEADLINE_S))
            assert await wire.readline() == INFO
            peer.reset()
            with pytest.raises(ConnectionResetError):
                await wire.read(1_024)
            for _ in range(3):
                wire.write(b"PUB a 0\r\n\r\n")
                await wire.drain()
            wire.close()

    run(work)


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
def test_a_connection_that_is_reset_during_the_login_leaves_no_garbage(run: Loop) -> None:
    def wire_count() -> int:
        return sum(type(each) is Wire for each in gc.get_objects())

    async def work() -> None:
        peer = Peer()
        async with await peer.start():
            broker = await NatsBroker.connect(peer.url, name="test", role="test")
            before = wire_count()
            peer.logins_to_reset = 3
            await peer.force_reconnect(broker)
            after = wire_count()
            await broker.close()
        assert peer.logins_to_reset == 0
        assert after <= before

    gc.disable()
    try:
        run(work)
    finally:
        gc.enable()


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
def test_an_abandoned_connection_is_closed(run: Loop) -> None:
    """nats-py connects again when a server accepts a connection, but the login fails."""

    async def work() -> None:
        peer = Peer()
        async with await peer.start():
            broker = await NatsBroker.connect(peer.url, name="test", role="test")
            peer.greetings.append(b"nonsense\r\n")
            await peer.force_reconnect(broker)
            while peer.open_connections > 1:  # noqa: ASYNC110  # no event to await
                await asyncio.sleep(0.01)
            await broker.close()

    run(work)


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
def test_a_connection_that_did_not_close_in_time_can_be_closed_again(run: Loop) -> None:
    async def work() -> None:
        peer = Peer()
        wire: Any = Wire()
        async with await peer.start():
            await wire.connect(urlparse(peer.url), 1_024, int(DEADLINE_S))
            await wire.wait_closed()  # times out, as when a server does not respond
            await peer.ended.wait()
            wire.close()
            await wire.wait_closed()

    run(work)


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
@pytest.mark.usefixtures("_no_logged_errors")
def test_a_client_that_is_dropped_after_each_handshake_closes_without_errors(run: Loop) -> None:
    """This happens to a process that is starved of CPU time. Each drop interrupts a reconnect."""

    async def work() -> None:
        peer = Peer()
        async with await peer.start():
            broker = await NatsBroker.connect(peer.url, name="test", role="test")
            peer.is_dropping = True
            peer.reset()
            for _ in range(5):
                await peer.dropped.acquire()
            while broker.is_connected:  # noqa: ASYNC110  # no event to await
                await asyncio.sleep(0.01)
            await broker.close()

    run(work)


def test_writing_before_the_connection_raises_nothing() -> None:
    wire: Any = Wire()
    wire.writelines([b"PING\r\n"])
    wire.close()
    assert wire


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
def test_a_connection_that_broke_with_unsent_data_can_be_closed(run: Loop) -> None:
    async def work() -> None:
        peer = Peer()
        async with await peer.start():
            broker = await NatsBroker.connect(peer.url, name="test", role="test")
            peer.reset()
            await broker.publish("a", b"")
            closed = asyncio.create_task(broker.closed())
            await broker.close()
            await closed

    run(work)


@pytest.mark.server
@pytest.mark.parametrize("run", [on_asyncio, on_uvloop])
@pytest.mark.parametrize("has_reconnected", [False, True])
@pytest.mark.usefixtures("_no_logged_errors")
def test_publishing_during_a_loss_raises_only_disconnected(
    run: Loop, *, has_reconnected: bool
) -> None:
    """A failed write closes the transport, which nats-py notices by reading."""

    async def work() -> None:
        peer = Peer()
        async with await peer.start():
            broker = await NatsBroker.connect(peer.url, name="test", role="test")
            if has_reconnected:
                await peer.force_reconnect(broker)
            wire: Any = broker._client._transport  # noqa: SLF001  # no other way breaks it unnoticed
            wire._io_writer.transport.abort()  # noqa: SLF001
            for _ in range(5):
                with suppress(DisconnectedError):
                    await broker.publish("a", b"")
                await asyncio.sleep(0)
            await broker.close()

    run(work)


@pytest.mark.server
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the round-trip time")
async def test_the_round_trip_time_is_known_after_a_reconnect_too() -> None:
    peer = Peer()
    async with await peer.start(), connected(peer.url) as broker:
        client = broker._client  # noqa: SLF001  # as the search for a nearer server does
        assert client.round_trip_s() is not None
        await peer.force_reconnect(broker)
        assert client.round_trip_s() is not None


@pytest.mark.server
async def test_a_subject_or_a_header_cannot_inject_a_protocol_line() -> None:
    peer = Peer()
    async with await peer.start():
        broker = await NatsBroker.connect(peer.url, name="test", role="test")
        with pytest.raises(DisconnectedError):
            await broker.publish("a 0\r\n\r\nPUB injected", b"")
        append = await broker.append("a", b"", expected_last_sequence=0, note="x\r\nInjected: 1")
        append.cancel()
        await broker.close()
        await peer.ended.wait()
    assert [line for line in peer.lines if b"njected" in line] == [b"Note: x Injected: 1\r\n"]


@pytest.mark.server
async def test_one_reply_subject_does_not_reveal_the_next() -> None:
    peer = Peer()
    async with await peer.start():
        broker = await NatsBroker.connect(peer.url, name="test", role="test")
        for _ in range(2):
            with pytest.raises(NoResponseError):
                await broker.request("a", b"", timeout_s=0)
        await broker.close()
        await peer.ended.wait()
    replies = [line.split()[2] for line in peer.lines if line.startswith(b"PUB a ")]
    first, second = (reply.rpartition(b".")[2] for reply in replies)
    assert sum(one != other for one, other in zip(first, second, strict=True)) > 8


async def test_a_connection_attempt_that_swallows_its_cancellation_ends() -> None:
    """nats-py does so at some points of its endless loop, such as while it closes."""
    swallowed = 0

    async def connect() -> None:
        nonlocal swallowed
        while swallowed < 2:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                swallowed += 1
        await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        await run_with_timeout(0, connect())
    assert swallowed == 2


@pytest.mark.parametrize("version", ["2.9.25", "1.99.0", "unknown"])
def test_a_server_that_is_too_old_or_of_unknown_version_is_rejected(version: str) -> None:
    with pytest.raises(FatalBrokerError, match=r"install 2\.\d+ or newer"):
        check_version(ServerVersion(version))


def test_a_cluster_needs_a_server_that_places_no_queue_on_a_dead_one() -> None:
    check_version(ServerVersion("2.15.0"))
    check_version(ServerVersion("2.15.1"), replicas=3)
    with pytest.raises(FatalBrokerError, match=r"2\.15\.0 is too old: install 2\.15\.1"):
        check_version(ServerVersion("2.15.0"), replicas=3)


@pytest.mark.server
@pytest.mark.parametrize("data", [b"", b'{"a":' * 100_000], ids=len)
async def test_a_forged_advisory_of_a_shutdown_is_ignored(data: bytes) -> None:
    """An exception in this handler would abort every writer."""
    peer = Peer()
    async with await peer.start(), connected(peer.url) as broker:
        broker._on_lame_duck(Message("$SYS.SERVER.s.LAMEDUCK", "", data, b""))  # noqa: SLF001
