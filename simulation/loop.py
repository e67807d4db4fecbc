"""A deterministic event loop in virtual time. It never sleeps.

The clock stands still while callbacks run, and jumps to the next timer when none is ready. asyncio
iterates over sets of tasks in an order that depends on memory addresses, so tasks and futures here
hash by creation number to make that order reproducible.
"""

import asyncio
import concurrent.futures
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

_RESOLUTION_S: Final = 1e-6
"""Timers this close together fire in one iteration. Must exceed floating-point rounding error."""

SCHEDULED_AS: Final = ContextVar[object]("scheduled as")
"""Identifies the process of a task, for `PausingLoop.pause`."""


class DeadlockError(Exception):
    """A task is waiting, and nothing can ever wake it."""


class Killed(BaseException):
    """A process crashed in the middle of a background job."""


class Paused(BaseException):
    """A process was paused before a background job had any effect. The job begins again later."""


class TimeLimitError(Exception):
    """Virtual time exceeded its limit, which suggests a livelock."""


class _NumberedFuture[T](asyncio.Future[T]):
    """A future whose hash does not depend on its address."""

    def __init__(self, number: int, loop: VirtualLoop) -> None:
        super().__init__(loop=loop)
        self._number = number

    def __hash__(self) -> int:
        return self._number

    def __eq__(self, other: object) -> bool:
        return self is other


class _NumberedTask[T](asyncio.Task[T]):
    """A task whose hash does not depend on its address."""

    def __init__(
        self,
        number: int,
        work: Coroutine[Any, Any, T],
        loop: VirtualLoop,
        context: Context | None,
    ) -> None:
        self._number = number
        super().__init__(work, loop=loop, name=str(number), context=context)

    def __hash__(self) -> int:
        return self._number

    def __eq__(self, other: object) -> bool:
        return self is other


class _Clock:
    """Stands in for the selector: waiting advances the clock."""

    def __init__(self, time_max_s: float) -> None:
        self.now_s = 0.0
        self.time_max_s = time_max_s

    def select(self, timeout_s: float | None) -> list[Any]:
        """Advance the clock to the next timer."""
        if timeout_s is None:
            raise DeadlockError("nothing is ready and no timer is set")
        if timeout_s > 0:
            self.now_s += timeout_s
            if self.now_s > self.time_max_s:
                raise TimeLimitError(f"not finished after {self.time_max_s} s")
        return []

    def close(self) -> None:
        """Do nothing: there is nothing to close."""


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop that runs callbacks at once and timers at their virtual time."""

    def __init__(self, time_max_s: float, pause_s: Callable[[], float] | None = None) -> None:
        """Create the loop. `pause_s` returns the simulated duration of the next executor job."""
        super().__init__()
        self._selector = _Clock(time_max_s)
        self._clock_resolution = _RESOLUTION_S
        self._count = 0
        self._pause_s = pause_s
        self.do: Callable[..., Any] = _do
        """Runs an executor job, given its function and arguments."""
        self.delay_s: Callable[[], float] = lambda: 0.0
        """Returns how much longer the next executor job takes, because of a fault."""
        self.outlives_caller: Callable[[Callable[..., Any]], bool] = lambda _job: False
        """Returns whether an executor job still runs although its caller no longer waits."""
        self.set_task_factory(_make_task)

    def time(self) -> float:
        """Return the virtual seconds since the start."""
        return self._selector.now_s

    def next_number(self) -> int:
        """Return a new number for a task or future."""
        self._count += 1
        return self._count

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future with a number."""
        return _NumberedFuture(self.next_number(), self)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Do nothing. asyncio would wait for a real thread, which looks like a deadlock here."""

    def run_in_executor[*Ts, T](
        self,
        executor: concurrent.futures.Executor | None,  # noqa: ARG002  # there are no threads in virtual time
        func: Callable[[*Ts], T],
        *args: *Ts,
    ) -> asyncio.Future[T]:
        """Run the job in this thread, immediately or after a simulated delay."""
        future: asyncio.Future[T] = self.create_future()
        pause_s = self._pause_s() if self._pause_s is not None else 0.0
        pause_s += self.delay_s()
        if pause_s > 0:
            self.call_later(pause_s, self._work, future, func, *args)
        else:
            self._work(future, func, *args)
        return future

    def _work[T, *Ts](
        self, future: asyncio.Future[T], func: Callable[[*Ts], T], *args: *Ts
    ) -> None:
        """Run the job, unless it was cancelled because its process died."""
        if future.done():
            if not self.outlives_caller(func):
                return
            future = self.create_future()
            future.add_done_callback(asyncio.Future.exception)  # nobody else retrieves it
        try:
            result = self.do(func, *args)
        except Killed:
            return
        except Paused:
            self.call_soon(self._work, future, func, *args, context=copy_context())
            return
        except Exception as error:  # noqa: BLE001  # raised where the future is awaited
            future.set_exception(error)
        else:
            future.set_result(result)

    def _process_events(self, event_list: list[Any]) -> None:
        """Do nothing: no events come from outside."""

    def _write_to_self(self) -> None:
        """Do nothing: the loop never sleeps."""


class PausingLoop(VirtualLoop):
    """A virtual loop that can pause processes. That adds to the cost of every callback."""

    def __init__(self, time_max_s: float, pause_s: Callable[[], float] | None = None) -> None:
        super().__init__(time_max_s, pause_s)
        self._paused: dict[object, list[asyncio.Handle]] = {}
        """Paused process → the callbacks that it runs when it resumes."""

    def pause(self, process: object) -> None:
        """Stop running the tasks that are SCHEDULED_AS `process`, until `resume`."""
        self._paused.setdefault(process, [])

    def resume(self, process: object) -> None:
        """Run a paused process again."""
        self._ready.extend(self._paused.pop(process, ()))  # type: ignore[attr-defined]

    def call_soon[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback. Tasks and futures name their context."""
        handle = asyncio.Handle(callback, args, self, context)
        if self._paused and context is not None and context.get(SCHEDULED_AS) in self._paused:
            self._paused[context[SCHEDULED_AS]].append(handle)
        else:
            self._ready.append(handle)  # type: ignore[attr-defined]
        return handle


def _make_task[T](
    loop: asyncio.AbstractEventLoop,
    work: Coroutine[Any, Any, T] | Generator[Any, None, T],
    context: Context | None = None,
    **_options: object,
) -> asyncio.Task[T]:
    """Ignore `name` and `eager_start`, which newer Pythons pass, so that all schedule alike."""
    assert isinstance(loop, VirtualLoop)
    assert isinstance(work, Coroutine)
    return _NumberedTask(loop.next_number(), work, loop, context)


def _do(func: Callable[..., Any], *args: Any) -> Any:
    return func(*args)
