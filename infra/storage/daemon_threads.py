"""A thread pool for blocking calls that may hang, and that a process may abandon when it exits."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final

_WAITING_MAX: Final = 10_000
"""While all threads hang, even the calls that were cancelled stay in the queue."""


class DaemonThreads(Executor):
    """Like `ThreadPoolExecutor`, except that Python doesn't wait for its calls at exit."""

    def __init__(self, count: int, name: str) -> None:
        self._unstarted = [Thread(target=self._work, name=name, daemon=True) for _ in range(count)]
        self._calls = SimpleQueue[tuple[Future[Any], Callable[[], Any]]]()

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queue a call, from one thread at a time. Raise OSError if the queue is full."""
        if self._calls.qsize() >= _WAITING_MAX:
            raise OSError("too many operations are waiting for storage that doesn't respond")
        future = Future[T]()
        self._calls.put((future, partial(fn, *args, **kwargs)))
        if self._unstarted:
            self._unstarted.pop().start()
        return future

    async def run[**P, T](self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the result of a call in one of these threads, like `asyncio.to_thread`."""
        call = partial(copy_context().run, work, *args, **kwargs)
        return await asyncio.get_running_loop().run_in_executor(self, call)

    def _work(self) -> None:
        while True:
            # Local variables here would keep the last call and its result alive while idle.
            _run(*self._calls.get())


def run_in_daemon_thread[T](call: Callable[[], T]) -> Future[T]:
    """Start one call in a thread of its own."""
    future = Future[T]()
    Thread(target=_run, args=(future, call), daemon=True).start()
    return future


def _run[T](future: Future[T], call: Callable[[], T]) -> None:
    try:
        if future.set_running_or_notify_cancel():
            future.set_result(call())
    except BaseException as error:  # noqa: BLE001  # the future passes the error to the caller
        future.set_exception(error)
