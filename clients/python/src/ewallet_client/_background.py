"""The event loop behind the synchronous client: one daemon thread per process, started lazily."""

import asyncio
import os
import selectors
import threading
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any, Final, TypeVar

from ewallet_client._async_client import AsyncWalletClient

T = TypeVar("T")


class BackgroundLoop:
    """Runs coroutines for callers on any thread, including threads that run a loop of their own."""

    def __init__(self) -> None:
        # Unlike epoll, poll has no kernel state that a forked child would share with its parent.
        selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        self._loop = asyncio.SelectorEventLoop(selector)
        self.clients: dict[object, AsyncWalletClient] = {}
        """The asyncio client of each synchronous client that this process has used."""

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine without waiting for it."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return a coroutine's result. Ctrl-C cancels it, so no retry goes on unobserved."""
        future = self.submit(coroutine)
        try:
            return future.result()
        finally:
            future.cancel()

    def serve(self) -> None:
        """Run the loop on this thread until the process ends."""
        self._loop.run_forever()

    def discard(self) -> None:
        """Release a loop that was never started."""
        self._loop.close()


_BY_PID: Final[dict[int, BackgroundLoop]] = {}
"""Keyed by process id, because servers such as uWSGI fork without running Python's fork hooks."""

_INHERITED: Final[list[BackgroundLoop]] = []
"""Loops of parent processes. Finalising them would shut down connections that the parent uses."""


def started_loop() -> BackgroundLoop | None:
    """Return this process's loop if it has one."""
    return _BY_PID.get(os.getpid())


def background_loop() -> BackgroundLoop:
    """Return this process's loop. No lock is used, because a fork could inherit it locked."""
    if (loop := started_loop()) is None:
        new = BackgroundLoop()
        loop = _BY_PID.setdefault(os.getpid(), new)
        if loop is new:
            threading.Thread(target=new.serve, name="ewallet-client", daemon=True).start()
        else:
            new.discard()
    return loop


def _forget_parent() -> None:
    """Keep a reused process id from finding the loop of a dead ancestor."""
    _INHERITED.extend(_BY_PID.values())
    _BY_PID.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)
