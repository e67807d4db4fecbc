"""An exception that costs only one request leaves the state that all requests share usable."""

import asyncio
import errno
import socket
from contextlib import suppress

import pytest

from contracts.messages.queries import ClockQuery
from infra.broker.nats.wire import Client
from infra.storage import daemon_threads
from proxy.gateway.commands import Commands
from proxy.gateway.readers import Readers
from proxy.gateway.windows import WINDOW_BYTES, Windows
from proxy.http.backlog import Backlog
from proxy.problems import QUERY_TIMEOUT, Problem
from proxy.server.port import OpenPort
from rig.in_memory import DEADLINE_S, Services, opening, result_of
from tests.support.failing_statements import each_statement_failing


def test_a_full_backlog_aborts_no_connection_twice():
    class Connection:
        is_aborted = False

        def abort(self):
            assert not self.is_aborted, "this would repeat for ever"
            self.is_aborted = True

    for _ in each_statement_failing(Backlog.release):
        backlog = Backlog(10)
        first, second = Connection(), Connection()
        backlog.count(None, first, 10)
        with suppress(MemoryError):
            backlog.release(first)
        backlog.count(None, second, 10)
        backlog.count(None, Connection(), 10)
        assert second.is_aborted


@pytest.mark.virtual_time
async def test_a_later_query_without_a_response_times_out(tmp_path):
    query = ClockQuery("stale")
    for _ in each_statement_failing(Readers._set_timer):  # noqa: SLF001
        readers = Readers(Services(tmp_path).connect(), "proxy")
        polls = [asyncio.create_task(readers.query(0, query, long_poll_s=s)) for s in (5, 0)]
        await asyncio.sleep(DEADLINE_S)
        with pytest.raises(Problem) as problem:
            await asyncio.wait_for(readers.query(0, query), DEADLINE_S)
        assert problem.value.kind is QUERY_TIMEOUT
        await asyncio.gather(*polls, return_exceptions=True)


@pytest.mark.virtual_time
async def test_a_command_that_was_already_held_times_out(tmp_path):
    world = Services(tmp_path)
    async with world.gateway() as gateway:
        world.proxy_connection.cut()
        held = asyncio.create_task(result_of(gateway, opening("a"), wait_ms=5_000))
        await asyncio.sleep(0)
        for statement in each_statement_failing(Commands._schedule_timer):  # noqa: SLF001
            with pytest.raises(MemoryError):  # each needs an earlier timer than the one before
                await result_of(gateway, opening("b"), wait_ms=100 - statement)
        with pytest.raises(Problem):
            await asyncio.wait_for(held, DEADLINE_S)


@pytest.mark.virtual_time
async def test_a_window_admits_later_pages():
    deadline_s = asyncio.get_running_loop().time() + DEADLINE_S
    key = ("ann", 0)
    for _ in each_statement_failing(Windows.release):
        windows = Windows()
        await windows.acquire(key, WINDOW_BYTES // 2, deadline_s)
        await windows.acquire(key, WINDOW_BYTES // 2, deadline_s)
        waiting = asyncio.create_task(windows.acquire(key, 1, deadline_s))
        await asyncio.sleep(0)
        for _ in range(2):
            with suppress(MemoryError):
                windows.release(key, WINDOW_BYTES // 2)
        await waiting
        await windows.acquire(key, 1, deadline_s)


async def test_a_port_accepts_again_after_it_ran_out_of_memory(monkeypatch):
    monkeypatch.setattr("proxy.server.port._ACCEPT_RETRY_S", 0)

    class Exhausted(socket.socket):
        def accept(self):
            self.attempts.put_nowait(None)
            raise OSError(errno.ENOMEM, "Cannot allocate memory")

    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _loop, _context: None)
    for _ in each_statement_failing(OpenPort._accept):  # noqa: SLF001
        with Exhausted() as listening:
            listening.attempts = asyncio.Queue()
            listening.bind(("127.0.0.1", 0))
            port = OpenPort(None, [listening], None)
            with socket.create_connection(listening.getsockname()):
                for _ in range(3):
                    await asyncio.wait_for(listening.attempts.get(), DEADLINE_S)
            port.sockets = ()
            loop.remove_reader(listening.fileno())


async def test_the_nats_client_writes_later_messages_at_once():
    class Wire(list):
        writelines = list.extend

    for _ in each_statement_failing(Client.send):
        client = Client()
        client._status = client.CONNECTED  # noqa: SLF001
        client._wire = wire = Wire()  # noqa: SLF001
        with suppress(MemoryError):
            client.send("first", headers={"Note": "x"})
        with suppress(MemoryError):
            client.send("second")
        client.send("last", b"payload")
        await asyncio.sleep(0)
        assert b"payload" in wire


async def test_every_call_in_a_daemon_thread_ends():
    for _ in each_statement_failing(daemon_threads._run):  # noqa: SLF001
        threads = daemon_threads.DaemonThreads(1, "test")
        async with asyncio.timeout(DEADLINE_S):
            with suppress(MemoryError):
                await threads.run(int)
            assert await threads.run(int, "7") == 7
