"""The life of a service process: start, readiness, signals and exit codes.

A service logs to standard error and prints the line `ready` to standard output once it works. It
exits with

- 0 after SIGTERM or SIGINT;
- EXIT_FATAL, after a sentence that says what to do, if a restart would not help;
- 1 otherwise. Its supervisor then starts it again.

For containers EWALLET_READY_FILE names a file that a ready service touches every second. Health
checks look at the file's age.
"""

import asyncio
import ctypes
import gc
import logging
import os
import resource
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

import uvloop

from contracts.chain import UnsupportedFormatError
from infra.broker.high_water_mark import HighWaterMarkInUseError
from infra.broker.port import Broker, BrokerError, FatalBrokerError
from infra.runtime.waiting import first_of

_log = logging.getLogger(__name__)

EXIT_FATAL: Final = 78
"""EX_CONFIG of sysexits.h."""

T = TypeVar("T")

_RETRY_S: Final = 0.1
"""Pause before a starting process repeats a request."""
_BEAT_S: Final = 1.0
_OTHER_FILES: Final = 100
"""Files that every service has open, such as its connection to NATS."""
_GC_THRESHOLDS: Final = (20_000, 50, 1_000)
"""Reference cycles are rare here. With Python's own thresholds, a recovery spends 5 % of its time
on looking for them."""

_MALLOC_OPTIONS: Final = {-8: 1, -3: 32 * 1_024 * 1_024, -1: 128 * 1_024 * 1_024}
"""M_ARENA_MAX, M_MMAP_THRESHOLD and M_TRIM_THRESHOLD of glibc. With its own values, a service gives
the memory of each list of transfers back to the system and soon asks for it again. That takes a
quarter of a reader's CPU."""

_UV_THREADS: Final = "32"
"""libuv looks up names in half of its threads. With its default of 4 threads, two lookups that get
no answer, as after a machine died, hold up all others for 10 s. libuv starts all threads at once,
or aborts. So a container's `pids_limit` must allow them."""


class FatalError(Exception):
    """A reason for which the process must not run. The message says what to do."""


FATAL_ERRORS: Final = (
    FatalError,
    FatalBrokerError,
    UnsupportedFormatError,
    HighWaterMarkInUseError,
)


class TransientError(Exception):
    """An operating failure that a restart may cure."""


class Stopped(Exception):
    """The process was told to stop while it waited for something."""


def run_service(name: str, serve: Callable[[asyncio.Event], Awaitable[None]]) -> None:
    """Run `serve(stop)` on uvloop until it returns or raises Stopped, after stop is set."""
    if not __debug__:
        sys.exit(_rejected(f"{name}: do not run with python -O: asserts guard the money."))
    logging.basicConfig(
        level=logging.INFO, format=f"%(asctime)s {name} %(levelname)s %(name)s: %(message)s"
    )
    gc.set_threshold(*_GC_THRESHOLDS)
    _keep_freed_memory()
    os.environ.setdefault("UV_THREADPOOL_SIZE", _UV_THREADS)
    try:
        uvloop.run(_until_stopped(serve))
    except Exception as error:  # noqa: BLE001  # the exit code is decided here, nothing is hidden
        sys.exit(_exit_code(name, list(causes(error))))


def _keep_freed_memory() -> None:
    """Let the C library use freed memory again, up to 128 MiB. Only glibc has these options."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        for option, value in _MALLOC_OPTIONS.items():
            mallopt(option, value)


def _exit_code(name: str, causes: list[Exception]) -> int:
    for cause in causes:
        if isinstance(cause, FATAL_ERRORS):
            return _rejected(f"{name}: {cause}")
    for cause in causes:
        if isinstance(cause, (BrokerError, TransientError)):
            _log.error("%s", cause)
        else:
            _log.critical("a bug stopped the %s", name, exc_info=cause)
    return 1


def causes(error: Exception) -> Iterator[Exception]:
    """Yield the errors inside of exception groups."""
    if isinstance(error, ExceptionGroup):
        for inner in error.exceptions:
            yield from causes(inner)
    else:
        yield error


def _rejected(sentence: str) -> int:
    sys.stderr.write(f"{sentence}\n")
    return EXIT_FATAL


def allow_files(count: int) -> None:
    """Raise the limit of open files for this many and some others, as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = count + _OTHER_FILES
    if soft != resource.RLIM_INFINITY and soft < wanted:
        allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))


def say_ready() -> None:
    """Tell the supervisor that the process works now.

    Also exempt everything built so far from garbage collection. Together with _GC_THRESHOLDS this
    saves about 7 % of a proxy's CPU.
    """
    gc.collect()
    gc.freeze()
    print("ready", flush=True)
    if ready_file := _ready_file():
        _beat(asyncio.get_running_loop(), ready_file)


def _ready_file() -> Path | None:
    path = os.environ.get("EWALLET_READY_FILE")
    return Path(path) if path else None


def _beat(loop: asyncio.AbstractEventLoop, ready_file: Path) -> None:
    """Touch the file now and every second. If the event loop hangs, the file grows old."""
    ready_file.touch()
    loop.call_later(_BEAT_S, _beat, loop, ready_file)


async def run_until(stop: asyncio.Event, *works: Coroutine[Any, Any, None]) -> None:
    """Run coroutines until `stop` is set. If one ends earlier, cancel all, and raise its error."""
    tasks = [asyncio.create_task(work) for work in works]
    stopping = asyncio.create_task(stop.wait())
    try:
        await asyncio.wait([*tasks, stopping], return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            if task.done():
                task.result()
    finally:
        for each in (*tasks, stopping):
            each.cancel()
        await asyncio.gather(*tasks, stopping, return_exceptions=True)


async def unless_stopped(stop: asyncio.Event, work: Coroutine[Any, Any, T]) -> T:
    """Return the work's result. If stop is set first, cancel the work and raise Stopped."""
    working = asyncio.create_task(work)
    await first_of(working, stop.wait())
    if working.cancelled():
        raise Stopped
    return working.result()


async def retry_until_success(broker: Broker, ask: Callable[[], Awaitable[T]], what: str) -> T:
    """Repeat a broker request until it succeeds, and return its result.

    Another process may still have to create what is asked for, so this waits without a limit.
    `what` names it in the log. Raise FatalBrokerError if the request does, and BrokerError if the
    connection is closed for good.
    """
    told = ""
    while True:
        try:
            return await ask()
        except FatalBrokerError:
            raise
        except BrokerError as fault:
            if str(fault) != told:
                told = str(fault)
                _log.warning("waiting for %s: %s", what, told)
        with suppress(TimeoutError):
            async with asyncio.timeout(_RETRY_S):
                await until_closed(broker)


async def until_closed(broker: Broker) -> None:
    """Wait until the connection is closed for good, then raise BrokerError to end the process."""
    await broker.closed()
    raise BrokerError("the connection to the broker is closed for good")


def _tell_unhandled(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Handle an error that no task awaited, but skip failed lookups of names.

    There are several each second while a server's name can't be resolved.
    """
    if not isinstance(context.get("exception"), socket.gaierror):
        loop.default_exception_handler(context)


async def _until_stopped(serve: Callable[[asyncio.Event], Awaitable[None]]) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(_tell_unhandled)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    ready_file = _ready_file()
    try:
        if ready_file:
            ready_file.unlink(missing_ok=True)  # of a process before this one
        with suppress(Stopped):
            await serve(stop)
    finally:
        if ready_file:
            ready_file.unlink(missing_ok=True)
