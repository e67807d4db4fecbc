"""The permissions of all roles, tried on a real nats-server."""

import asyncio
import json
import subprocess
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, suppress
from fnmatch import fnmatch
from pathlib import Path

import nats.errors
import pytest
from nats.aio.client import Client
from nats.aio.msg import Msg

from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import (
    API_KEYS_SUBJECT,
    end_subject,
    inbox_prefix,
    journal_subject,
    queue_stream,
    step_subject,
    watched_subject,
)
from ewallet.host.data_folder import open_data_folder
from ewallet.nats.binary import find_nats_server
from ewallet.nats.configuration import NatsSettings, render
from ewallet.nats.permissions import Role, permissions_of_roles
from ewallet.nats.server import await_server, new_nats_settings
from infra.broker.committed_end import encode_end, request_end
from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.reader_consumers import serve_reader_consumers
from infra.broker.port import BrokerError
from infra.broker.slot_map import ensure_slot_map, read_slot_map
from infra.runtime.connection import connect
from infra.runtime.settings import ServerSettings
from tests.infra.broker.implementations import all_sent
from tests.support.connections import DEADLINE_S
from tests.support.connections import connected as connected_to

pytestmark = [pytest.mark.server, pytest.mark.slow]

PARTITIONS = 2
JOURNAL = {"name": "EVT_0", "subjects": ["wallet.evt.0"], "storage": "file"}
QUEUE = {"name": "CMD_0", "subjects": ["wallet.cmd.0", "wallet.step.0"], "storage": "memory"}
BUCKET = {"name": "KV_WALLET", "subjects": ["$KV.WALLET.>"], "storage": "file"}


class RoleConnection:
    """A role's connection, and the permission errors that it got."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.rejections: list[str] = []
        self.canaries = 0
        self.heard = asyncio.Event()

    async def note(self, error: Exception) -> None:
        """Record an error from the server."""
        self.rejections.append(str(error).lower())
        self.heard.set()

    async def rejections_so_far(self) -> list[str]:
        """Return all rejections so far.

        A last message on a forbidden subject shows that all earlier errors have arrived.
        """
        self.canaries += 1
        canary = f"canary.{self.canaries}"
        await self.client.publish(canary)
        async with asyncio.timeout(60):
            while not any(canary in rejection for rejection in self.rejections):
                self.heard.clear()
                await self.heard.wait()
        rejections, self.rejections = self.rejections, []
        return [rejection for rejection in rejections if canary not in rejection]

    async def is_rejected(self, subject: str, body: object = None) -> bool:
        """Return whether the server denies this role publishing to a subject."""
        data = b"" if body is None else json.dumps(body).encode()
        await self.client.publish(subject, data)
        # An account may map a request to another subject, which the rejection then names.
        return any(
            "violation for publish" in rejection for rejection in await self.rejections_so_far()
        )

    async def send_with_reply(self, subject: str, data: bytes, reply: str) -> bool:
        """Return whether the server accepts the message. 2.15.3 rejects a reply to its API."""
        await self.client.publish(subject, data, reply=reply)
        is_accepted = not await self.rejections_so_far()
        assert is_accepted or reply.startswith("$JS.API.")
        return is_accepted

    async def api(self, verb: str, body: object = None) -> dict[str, object]:
        """Return the response to a JetStream request."""
        data = b"" if body is None else json.dumps(body).encode()
        reply = await self.client.request(f"$JS.API.{verb}", data, timeout=60)
        response: dict[str, object] = json.loads(reply.data)
        return response


async def connect_as(settings: NatsSettings, role: Role) -> RoleConnection:
    connection = RoleConnection(Client())
    await connection.client.connect(
        settings.url(role),
        inbox_prefix=inbox_prefix(role.value),
        error_cb=connection.note,
        allow_reconnect=False,
        connect_timeout=int(DEADLINE_S),
    )
    return connection


def connected(settings: NatsSettings, role: Role) -> AbstractAsyncContextManager[NatsBroker]:
    """Connect as a service of this role."""
    return connected_to(settings.url(role), role.value)


@pytest.fixture
async def settings(tmp_path: Path) -> AsyncIterator[NatsSettings]:
    """A running server for two partitions."""
    settings = new_nats_settings(open_data_folder(tmp_path / "data"))
    configuration = tmp_path / "nats-server.conf"
    configuration.write_text(render(settings, permissions_of_roles(PARTITIONS)))
    with subprocess.Popen([find_nats_server(None), "--config", configuration]) as process:  # noqa: ASYNC220
        try:
            async with asyncio.timeout(DEADLINE_S):
                await await_server(settings.port, settings.server_name)
            yield settings
        finally:
            process.kill()


async def test_a_service_signs_in_with_the_password_of_its_file(settings: NatsSettings) -> None:
    for role in Role:
        servers = ServerSettings(
            nats_url=f"nats://ignored@127.0.0.1:{settings.port}",
            nats_password=settings.passwords[role],
        )
        broker = await connect(servers, name="test", role=role.value)
        assert broker.is_connected
        await broker.close()


@pytest.fixture
async def connections(settings: NatsSettings) -> AsyncIterator[dict[Role, RoleConnection]]:
    """A connection for each role, with the streams of partition 0 and the bucket."""
    connections = {role: await connect_as(settings, role) for role in Role}
    for stream in (JOURNAL, QUEUE, BUCKET):
        response = await connections[Role.WRITER].api(f"STREAM.CREATE.{stream['name']}", stream)
        assert "error" not in response
    try:
        yield connections
    finally:
        for connection in connections.values():
            with suppress(nats.errors.Error):
                await connection.client.close()


FORBIDDEN = [
    (Role.PROXY, "wallet.backup.copier.own.0"),
    (Role.READER, "wallet.backup.copier.own.0"),
    (Role.PROXY, "wallet.end.0"),
    (Role.PROXY, "wallet.evt.0"),
    (Role.PROXY, "wallet.res.proxy-1"),
    (Role.PROXY, watched_subject(0, "proxy-1")),
    (Role.PROXY, "wallet.chg.0"),
    (Role.PROXY, "wallet.step.0"),
    (Role.PROXY, "wallet.step.1"),
    (Role.PROXY, "wallet.step.c0"),
    (Role.PROXY, "wallet.cmd.c0"),
    (Role.PROXY, "wallet.evt.c0"),
    (Role.PROXY, "$KV.WALLET.slot-map"),
    (Role.PROXY, "$KV.WALLET.api-keys"),
    (Role.PROXY, "$JS.API.STREAM.CREATE.KV_WALLET"),
    (Role.PROXY, "$JS.API.STREAM.DELETE.KV_WALLET"),
    (Role.PROXY, "_INBOX_writer.guess"),
    (Role.PROXY, "_INBOX_writer.audit.guess"),
    (Role.PROXY, "$JS.API.STREAM.CREATE.EVT_0"),
    (Role.PROXY, "$JS.API.STREAM.DELETE.EVT_0"),
    (Role.PROXY, "$JS.API.STREAM.PURGE.CMD_0"),
    (Role.PROXY, "$JS.API.CONSUMER.CREATE.EVT_0.spy"),
    (Role.PROXY, "$JS.API.STREAM.MSG.GET.EVT_0"),
    (Role.READER, "wallet.evt.0"),
    (Role.READER, "wallet.cmd.0"),
    (Role.READER, "wallet.chg.2"),
    (Role.READER, "wallet.listen.0"),
    (Role.READER, "wallet.step.0"),
    (Role.READER, "wallet.step.c0"),
    (Role.READER, "wallet.evt.c0"),
    (Role.READER, "$KV.WALLET.slot-map"),
    (Role.READER, "$KV.WALLET.api-keys"),
    (Role.READER, "$JS.API.STREAM.MSG.GET.KV_WALLET"),
    (Role.READER, "_INBOX_writer.guess"),
    (Role.READER, "_INBOX_reader.guess"),
    (Role.READER, "$JS.API.STREAM.CREATE.EVT_0"),
    (Role.READER, "$JS.API.STREAM.DELETE.EVT_0"),
    (Role.READER, "$JS.API.STREAM.MSG.DELETE.EVT_0"),
    (Role.READER, "$JS.API.CONSUMER.CREATE.CMD_0.spy"),
    (Role.WRITER, "wallet.evt.2"),  # there are two partitions
    (Role.WRITER, "wallet.step.2"),
    (Role.WRITER, "wallet.cmd.c0"),
    (Role.WRITER, "$KV.WALLET.other"),
    (Role.WRITER, "$JS.API.STREAM.DELETE.KV_WALLET"),
    (Role.WRITER, "$JS.API.STREAM.PURGE.KV_WALLET"),
    (Role.WRITER, "$JS.API.STREAM.UPDATE.CMD_c0"),
    (Role.WRITER, "$JS.API.STREAM.DELETE.EVT_c0"),
    (Role.WRITER, "wallet.res.proxy-1"),
    (Role.WRITER, watched_subject(0, "proxy-1")),
    (Role.WRITER, "wallet.chg.0"),
    (Role.WRITER, "wallet.listen.0"),
    (Role.WRITER, "$JS.API.STREAM.CREATE.OTHER"),
    (Role.WRITER, "$JS.API.STREAM.UPDATE.EVT_0"),
    (Role.WRITER, "$JS.API.STREAM.DELETE.EVT_0"),
    (Role.WRITER, "$JS.API.STREAM.PURGE.CMD_0"),
    (Role.WRITER, "$JS.API.STREAM.MSG.DELETE.EVT_0"),
    (Role.WRITER, "$JS.API.STREAM.RESTORE.EVT_0"),
    (Role.WRITER, "$JS.API.STREAM.SNAPSHOT.EVT_0"),
    (Role.WRITER, "$SYS.REQ.SERVER.PING"),
]

ALLOWED = [
    (Role.PROXY, "wallet.cmd.1"),
    (Role.PROXY, "wallet.qry.0"),
    (Role.PROXY, "wallet.qry.0.all"),
    (Role.PROXY, "wallet.listen.1"),
    (Role.PROXY, "wallet.status.writer"),
    (Role.READER, "wallet.res.proxy-1"),
    (Role.READER, watched_subject(0, "proxy-1")),
    (Role.READER, "wallet.chg.1"),
    (Role.READER, "_INBOX_proxy.any"),
    (Role.READER, "_INBOX_writer.audit.any"),
    (Role.WRITER, "wallet.qry.0"),
    (Role.WRITER, "_INBOX_proxy.any"),
    (Role.WRITER, "wallet.evt.1"),
    (Role.WRITER, "wallet.evt.c0"),
    (Role.WRITER, "wallet.cmd.0"),
    (Role.WRITER, "wallet.step.0"),
    (Role.WRITER, "wallet.step.1"),
    (Role.WRITER, "wallet.step.c0"),
    (Role.WRITER, "$KV.WALLET.api-keys"),
]


async def test_no_role_may_publish_what_another_does(
    connections: dict[Role, RoleConnection],
) -> None:
    """The server rejects each forbidden subject for each role."""
    passed = [
        f"{role.value} {subject}"
        for role, subject in FORBIDDEN
        if not await connections[role].is_rejected(subject, {})
    ]
    assert passed == []


async def test_every_role_may_publish_what_its_work_needs(
    connections: dict[Role, RoleConnection],
) -> None:
    """So the server does not simply reject everything."""
    rejected = [
        f"{role.value} {subject}"
        for role, subject in ALLOWED
        if await connections[role].is_rejected(subject)
    ]
    assert rejected == []


async def test_a_forged_step_reaches_no_queue(connections: dict[Role, RoleConnection]) -> None:
    """All three roles send a step, and only the writer's is stored."""
    for role in Role:
        await connections[role].client.publish("wallet.step.0", role.value.encode())
        await connections[role].rejections_so_far()
    response = await connections[Role.WRITER].api("STREAM.INFO.CMD_0")
    state = response["state"]
    assert isinstance(state, dict)
    assert state["messages"] == 1
    stored = await connections[Role.WRITER].api("STREAM.MSG.GET.CMD_0", {"seq": 1})
    assert isinstance(stored["message"], dict)
    assert b64decode(stored["message"]["data"]) == b"writer"


async def test_each_role_connects_makes_and_reads_what_its_work_needs(
    settings: NatsSettings,
) -> None:
    """Each role works through the broker package."""
    async with connected(settings, Role.WRITER) as writer, connected(settings, Role.PROXY) as proxy:
        await writer.ensure_streams(PARTITIONS)
        await writer.ensure_streams(PARTITIONS)
        await ensure_slot_map(writer, SlotMap(PARTITIONS))
        assert await read_slot_map(proxy) == SlotMap(PARTITIONS)
        await writer.put(API_KEYS_SUBJECT, b"keys", expected_revision=0)
        stored = await proxy.value(API_KEYS_SUBJECT)
        assert stored is not None
        assert stored.data == b"keys"
        for partition in all_partitions(PARTITIONS):
            await writer.publish(step_subject(partition), b"step")
            consumer = await writer.consume(queue_stream(partition), after=None)
            async with asyncio.timeout(60):
                messages = await anext(aiter(consumer))
            assert [(m.subject, m.data) for m in messages] == [(step_subject(partition), b"step")]
            appended = await writer.append(
                journal_subject(partition), b"frame", expected_last_sequence=0
            )
            assert await appended == 1


@pytest.mark.parametrize(
    ("role", "subject"),
    [
        (Role.PROXY, "wallet.evt.0"),
        (Role.PROXY, "_INBOX_reader.>"),
        (Role.PROXY, ">"),
        (Role.READER, "_INBOX_proxy.>"),
        (Role.PROXY, "wallet.listen.0"),
        (Role.READER, "wallet.res.*"),
        (Role.READER, "wallet.chg.0"),
        (Role.WRITER, "wallet.qry.0"),
        (Role.PROXY, "wallet.qry.0.all"),
        (Role.WRITER, "wallet.listen.0"),
        (Role.WRITER, "$JS.ACK.>"),
    ],
)
async def test_no_role_may_listen_to_another(
    connections: dict[Role, RoleConnection], role: Role, subject: str
) -> None:
    """This includes the private inboxes."""
    connection = connections[role]

    async def ignore(_: object) -> None: ...

    await connection.client.subscribe(subject, cb=ignore)
    assert any("subscription" in rejection for rejection in await connection.rejections_so_far())


async def test_a_reader_cannot_guess_a_proxys_next_reply_subject(
    settings: NatsSettings, connections: dict[Role, RoleConnection]
) -> None:
    """Otherwise it could forge the response when the proxy reads the API keys."""
    subjects: list[str] = []

    async def respond(query: Msg) -> None:
        subjects.append(query.reply.rpartition(".")[2])
        await query.respond(b"an answer")

    await connections[Role.READER].client.subscribe("wallet.status.reader", cb=respond)
    await all_sent(connections[Role.READER].client)
    async with connected(settings, Role.PROXY) as proxy:
        for _ in range(2):
            await proxy.request("wallet.status.reader", b"", timeout_s=DEADLINE_S)
    assert subjects[0][:8] != subjects[1][:8], "nats-py counts up"


async def test_journal_survives_every_attempt_to_delete_it(
    connections: dict[Role, RoleConnection],
) -> None:
    """All roles try, and the journal still has its message. Only writers may truncate it."""
    await connections[Role.WRITER].client.publish("wallet.evt.0", b"frame")
    for role in Role:
        for verb in ("DELETE", "MSG.DELETE", *(() if role is Role.WRITER else ("PURGE",))):
            assert await connections[role].is_rejected(f"$JS.API.STREAM.{verb}.EVT_0", {"seq": 1})
    response = await connections[Role.READER].api("STREAM.MSG.GET.EVT_0", {"seq": 1})
    assert "error" not in response


FORGED = [
    *("wallet.step.0", "wallet.evt.0", "$JS.API.STREAM.DELETE.EVT_0"),
    *("$KV.WALLET.slot-map", "$KV.WALLET.api-keys"),
]


def shared_subjects(requester: Role, listener: Role) -> list[str]:
    """Return the subjects that one role may publish and the other may subscribe to."""
    allowed = permissions_of_roles(PARTITIONS)
    patterns = [subject.replace("*", "?*") for subject in allowed[requester].publish]
    heard = [
        subject.replace("*", "any").replace(">", "any") for subject in allowed[listener].subscribe
    ]
    return [one for one in heard if any(fnmatch(one, each.replace(">", "?*")) for each in patterns)]


@pytest.mark.parametrize(
    ("requester", "listener"),
    [
        (Role.PROXY, Role.PROXY),
        (Role.PROXY, Role.READER),
        (Role.READER, Role.PROXY),
        (Role.WRITER, Role.PROXY),
    ],
)
async def test_no_message_lets_its_receiver_write_to_the_reply_subject(
    connections: dict[Role, RoleConnection], requester: Role, listener: Role
) -> None:
    """Proxies and readers get no rights from each other, or from messages to themselves."""
    arrived = asyncio.Event()

    async def note(_: Msg) -> None:
        arrived.set()

    subjects = shared_subjects(requester, listener)
    assert subjects
    for subject in subjects:
        await connections[listener].client.subscribe(subject, cb=note)
        await all_sent(connections[listener].client)
        for reply in FORGED:
            arrived.clear()
            if await connections[requester].send_with_reply(subject, b"", reply):
                async with asyncio.timeout(60):
                    await arrived.wait()
            assert await connections[listener].is_rejected(reply)


@pytest.mark.parametrize("reply", FORGED)
async def test_no_response_to_a_proxy_is_stored(
    connections: dict[Role, RoleConnection], reply: str
) -> None:
    """The server responds to any reply subject, but only in the client's account."""
    proxy, writer = connections[Role.PROXY], connections[Role.WRITER]
    stored = {"EVT_0": 1, "CMD_0": 1, "KV_WALLET": 1}
    await writer.client.request("wallet.evt.0", b"a frame", timeout=60)
    await writer.client.request("$KV.WALLET.slot-map", b"the map", timeout=60)
    if await proxy.send_with_reply("wallet.cmd.0", b"a command", reply):
        stored["CMD_0"] += 1
    read_map = f"$JS.API.STREAM.MSG.GET.{BUCKET['name']}"
    await proxy.client.publish(read_map, b'{"seq": 1}', reply=reply)
    assert "message" in await proxy.api("STREAM.MSG.GET.KV_WALLET", {"seq": 1})
    await proxy.client.request("wallet.cmd.0", b"another", timeout=60)
    for stream, count in stored.items():
        response = await writer.api(f"STREAM.INFO.{stream}")
        assert isinstance(response["state"], dict)
        assert response["state"]["last_seq"] == count, stream


@pytest.mark.parametrize("subject", [*FORGED, "wallet.evt.1", "$KV.LEASES.writer.a"])
async def test_a_reader_cannot_make_the_server_write_for_it(
    settings: NatsSettings, subject: str
) -> None:
    """NATS checks neither the reply subject of a request nor the deliver subject of a consumer."""
    reader = await connect_as(settings, Role.READER)
    async with connected(settings, Role.WRITER) as writer, asyncio.timeout(60):
        await serve_reader_consumers(writer, [0])
        await writer.ensure_streams(PARTITIONS)
        await ensure_slot_map(writer, SlotMap(PARTITIONS))
        await (await writer.append("wallet.evt.0", b"a frame", expected_last_sequence=0))
        streams = ("EVT_0", "EVT_1", "CMD_0", "KV_WALLET", "KV_LEASES")
        before = [await writer.last_sequence(stream) for stream in streams]

        for verb in ("STREAM.INFO.EVT_0", "STREAM.MSG.GET.EVT_0", "CONSUMER.DELETE.EVT_0.x"):
            await reader.client.publish(f"$JS.API.{verb}", b'{"seq": 1}', reply=subject)
        config = {"name": "tap", "opt_start_seq": 1, "idle_heartbeat": 100_000_000}
        twice = json.dumps({"deliver_subject": "_INBOX_reader.x", "Deliver_Subject": subject})
        for deliver in (json.dumps({"deliver_subject": subject}), twice):
            whole = f"{json.dumps(config)[:-1]}, {deliver[1:]}"
            body = f'{{"stream_name": "EVT_0", "action": "create", "config": {whole}}}'
            made = "$JS.API.CONSUMER.CREATE.EVT_0.tap"
            received = await reader.client.request(made, body.encode(), timeout=60)
            response = json.loads(received.data)
            inbox = response.get("config", {}).get("deliver_subject")
            assert "error" in response or inbox == "_INBOX_reader.x"
        for unsafe in ("EVT_0", "EVT_0.tap.wallet.evt.0"):
            assert await reader.is_rejected(f"$JS.API.CONSUMER.CREATE.{unsafe}")

        assert [await writer.last_sequence(stream) for stream in streams] == before
        assert await read_slot_map(writer) == SlotMap(PARTITIONS)
    await reader.client.close()


async def test_a_reader_consumes_a_journal_once_its_writer_runs(settings: NatsSettings) -> None:
    """Without a writer of that partition it is rejected at once, and may retry."""
    async with (
        connected(settings, Role.WRITER) as writer,
        connected(settings, Role.READER) as reader,
    ):
        await writer.ensure_streams(PARTITIONS)
        for at in range(200):  # so many bytes that the server waits for the reader
            frame = bytes([at]) * 100_000
            await (await writer.append("wallet.evt.1", frame, expected_last_sequence=at))
        await serve_reader_consumers(writer, [0])
        await writer.last_sequence("EVT_1")
        for _ in range(2):  # in the same words, so that they are logged once
            with pytest.raises(BrokerError, match=r"^EVT_1 can't be consumed: NoRespondersError"):
                await reader.consume("EVT_1", after=None)
        await serve_reader_consumers(writer, [1])
        await writer.last_sequence("EVT_1")  # the server knows of the subscription now
        consumer, read = await reader.consume("EVT_1", after=None), list[int]()
        async with asyncio.timeout(60):
            async for messages in consumer:
                read += [message.sequence for message in messages]
                if read[-1] == 200:
                    break
        assert read == list(range(1, 201))
        await consumer.close()


@pytest.mark.parametrize("role", [Role.READER, Role.WRITER])
async def test_a_writer_reports_a_journals_end_and_writes_nowhere_else_for_that(
    settings: NatsSettings, connections: dict[Role, RoleConnection], role: Role
) -> None:
    async with connected(settings, Role.WRITER) as writer, connected(settings, role) as asker:

        async def respond(_request: bytes) -> bytes:
            return encode_end(7)

        await writer.serve(end_subject(0), respond)
        await writer.last_sequence("CMD_0")  # the server knows of the subscription now
        for reply in FORGED:
            await connections[Role.READER].client.publish(end_subject(0), b"", reply=reply)
        await connections[Role.READER].client.flush()
        assert await request_end(asker, 0) == 7
        for stream in ("CMD_0", "EVT_0", "KV_WALLET"):
            assert await writer.last_sequence(stream) == 0


async def test_a_writer_responds_to_proxies_and_writes_nowhere_else_for_them(
    settings: NatsSettings, connections: dict[Role, RoleConnection]
) -> None:
    """A writer may send steps, so a proxy must not choose its reply subject."""
    subject = "wallet.status.writer"
    async with connected(settings, Role.WRITER) as writer:

        async def respond(data: bytes) -> bytes:
            return b"status for " + data

        await writer.serve(subject, respond)
        await writer.last_sequence("CMD_0")  # the server knows of the subscription now
        for reply in FORGED:
            await connections[Role.PROXY].client.publish(subject, b"a thief", reply=reply)
        received = await connections[Role.PROXY].client.request(subject, b"a proxy", timeout=60)
        assert received.data == b"status for a proxy"
        for stream in ("CMD_0", "EVT_0", "KV_WALLET"):
            assert await writer.last_sequence(stream) == 0


@pytest.mark.parametrize("login", [{}, {"user": "writer"}, {"user": "writer", "pass": "guess"}])
async def test_wrong_password_and_no_password_are_rejected(
    settings: NatsSettings, login: dict[str, str]
) -> None:
    """The test speaks the protocol itself, because the client leaks rejected sockets."""
    reader, writer = await asyncio.open_connection("127.0.0.1", settings.port)
    try:
        await reader.readline()  # INFO
        writer.write(b"CONNECT " + json.dumps({"verbose": False, **login}).encode() + b"\r\n")
        writer.write(b"PING\r\n")
        async with asyncio.timeout(60):
            assert await reader.readline() == b"-ERR 'Authorization Violation'\r\n"
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def test_a_vanished_reader_soon_stops_getting_queries(
    settings: NatsSettings, connections: dict[Role, RoleConnection]
) -> None:
    """After a power cut the end of its connection never arrives."""
    proxy = connections[Role.PROXY].client
    login = {"user": "reader", "pass": settings.passwords[Role.READER], "verbose": False}
    silent, writer = await asyncio.open_connection("127.0.0.1", settings.port)
    try:
        await silent.readline()  # INFO
        writer.write(b"CONNECT " + json.dumps(login | {"headers": True}).encode() + b"\r\n")
        writer.write(b"SUB wallet.qry.0 readers 1\r\nPING\r\n")
        async with asyncio.timeout(60):
            assert await silent.readline() == b"PONG\r\n"
        with pytest.raises(nats.errors.TimeoutError):
            await proxy.request("wallet.qry.0", b"", timeout=0.5)
        async with asyncio.timeout(60):
            received = await silent.read()
        assert b"Stale Connection" in received
        with pytest.raises(nats.errors.NoRespondersError):
            await proxy.request("wallet.qry.0", b"", timeout=60)
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
