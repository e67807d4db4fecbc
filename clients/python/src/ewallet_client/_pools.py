"""A connection pool for each event loop, because a connection works only on its own loop."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress

from aiohttp import ClientSession
from msgspec import Struct


class _Pool(Struct, frozen=True):
    session: ClientSession
    lifetime: AsyncGenerator[None]
    """Kept here, because a loop refers to its generators only weakly."""


class Pools:
    """The pools of one client. Their loops may run one after the other, or on several threads."""

    def __init__(self, new_session: Callable[[], ClientSession]) -> None:
        self._new_session = new_session
        self._by_loop: dict[asyncio.AbstractEventLoop, _Pool] = {}

    async def current(self) -> ClientSession:
        """Return the running loop's pool, which is opened on first use and closes with the loop."""
        loop = asyncio.get_running_loop()
        pool = self._by_loop.get(loop)
        if pool is None or pool.session.closed:
            session = self._new_session()
            pool = self._by_loop[loop] = _Pool(session, _close_at_shutdown(session))
            await anext(pool.lifetime)
            await self._forget_closed_loops()
        return pool.session

    async def close(self) -> None:
        """Close the running loop's pool, and ask the other loops to close theirs."""
        await self._forget_closed_loops()
        for loop, pool in self._by_loop.copy().items():
            if loop is asyncio.get_running_loop():
                await pool.session.close()
                await pool.lifetime.aclose()
            else:
                with suppress(RuntimeError):  # the loop has just been closed
                    loop.call_soon_threadsafe(_start_closing, pool.session)

    async def _forget_closed_loops(self) -> None:
        for loop in self._by_loop.copy():
            if loop.is_closed() and (pool := self._by_loop.pop(loop, None)):
                await pool.session.close()  # in case the loop was closed without a shutdown


async def _close_at_shutdown(session: ClientSession) -> AsyncGenerator[None]:
    """Asyncio has no shutdown hook, but `asyncio.run` closes all suspended generators."""
    try:
        yield
    finally:
        await session.close()


def _start_closing(session: ClientSession) -> asyncio.Task[None]:
    return asyncio.create_task(session.close())
