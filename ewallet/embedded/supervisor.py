"""Start the child processes in order, keep them running, and stop them in order.

`supervise` returns after a request to stop, or when one child refuses to run. Then all children
have ended.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

from ewallet.host.child import Child

_LOG = logging.getLogger("ewallet")

Stages = Sequence[Sequence[Child]]
"""The children of one stage start or stop together. The next stage waits for all of them."""


@dataclass(frozen=True)
class Children:
    """The children of one wallet, and the tasks of those that were started."""

    start_order: Stages
    stop_order: Stages
    checks: Mapping[Child, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    """Each runs once, after its child is ready and before the next stage. See `supervise`."""
    tasks: dict[Child, asyncio.Task[None]] = field(default_factory=dict)


async def supervise(
    children: Children, stop: asyncio.Event, when_ready: Callable[[], Awaitable[None]]
) -> bool:
    """Run the children until `stop` is set. Return False if one had to be killed.

    Call `when_ready` once all are ready. If a child refuses to run, or a check raises FatalError,
    stop all children and raise FatalError.
    """
    stop_requested = asyncio.create_task(stop.wait())
    try:
        if await _start(children, stop_requested):
            await when_ready()
            await asyncio.wait(
                {stop_requested, *children.tasks.values()}, return_when="FIRST_COMPLETED"
            )
    finally:
        stop_requested.cancel()
        await _stop(children)
    errors = [error for task in children.tasks.values() if (error := task.exception())]
    if errors:
        raise errors[0]
    return all(child.stopped_cleanly for child in children.tasks)


async def _start(children: Children, stop_requested: asyncio.Task[bool]) -> bool:
    """Start stage by stage. Return False if a child refuses to run or a stop is requested."""
    for stage in children.start_order:
        children.tasks.update({child: asyncio.create_task(child.run()) for child in stage})
        ready = asyncio.create_task(_all_ready(children, stage))
        try:
            await asyncio.wait(
                {ready, stop_requested, *children.tasks.values()}, return_when="FIRST_COMPLETED"
            )
            if not ready.done():
                return False
            ready.result()
        finally:
            ready.cancel()
    return True


async def _all_ready(children: Children, stage: Sequence[Child]) -> None:
    for child in stage:
        if not child.program.optional:
            await child.ready.wait()
        if check := children.checks.get(child):
            await check()


async def _stop(children: Children) -> None:
    for stage in children.stop_order:
        tasks = [children.tasks[child] for child in stage if child in children.tasks]
        for child in stage:
            child.stop()
        if tasks:
            await asyncio.wait(tasks)
    _LOG.info("stopped")
