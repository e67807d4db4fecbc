"""Ctrl-C and SIGTERM during a write, whose outcome they leave unknown."""

import asyncio
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from ewallet.cli.requests import UnknownOutcomeExit


@contextmanager
def interruptible(advice: str) -> Iterator[None]:
    """Raise UnknownOutcomeExit with `advice` if Ctrl-C or SIGTERM interrupts the block.

    click would exit with 1 after Ctrl-C, which a script takes for a rejection.
    """
    try:
        with _sigterm_as_ctrl_c():
            yield
    except KeyboardInterrupt:
        raise UnknownOutcomeExit(f"Stopped. {advice}") from None


@contextmanager
def _sigterm_as_ctrl_c() -> Iterator[None]:
    if threading.current_thread() is not threading.main_thread():  # only that thread gets signals
        yield
        return
    previous = signal.signal(signal.SIGTERM, _interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


def _interrupt(_number: int, frame: FrameType | None) -> None:
    """Call the handler of Ctrl-C. While asyncio runs, that one cancels the request."""
    on_ctrl_c = signal.getsignal(signal.SIGINT)
    if callable(on_ctrl_c):
        on_ctrl_c(signal.SIGINT, frame)
        return
    # A shell starts its background jobs with SIGINT ignored, and asyncio then installs no handler.
    # An exception from here could land in one of aiohttp's finalizers, which would swallow it.
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        raise KeyboardInterrupt from None
    loop.call_soon_threadsafe(signal.default_int_handler, signal.SIGINT, None)
