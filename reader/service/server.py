"""Runs all partitions of one reader. A partition that can't be served leaves the others alone."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial

from contracts.messages.status import ReaderStatus, encode_status
from contracts.subjects import status_subject
from infra.broker.port import BrokerError, FatalBrokerError
from infra.runtime.memory import memory_percent
from infra.runtime.process import TransientError, causes, run_until, until_closed
from infra.runtime.quarantine import Quarantine
from reader.service.changes import send_changes
from reader.service.partition import Partition, Shared

ROLE = "reader"


class ReaderServer:
    """All partitions of one reader process."""

    def __init__(
        self,
        name: str,
        shared: Shared,
        makers: Mapping[int, Callable[[], Partition]],
        rejections: Quarantine,
    ) -> None:
        """Serve the partitions that `makers` return. Each maker runs in a thread."""
        self._name = name
        self._shared = shared
        self._makers = makers
        self._rejections = rejections
        self._starting = set(makers)
        self._dispatcher: dict[int, Partition] = {}
        """Partitions that answer queries."""

    async def run(self, stop: asyncio.Event, ready: Callable[[], None]) -> None:
        """Serve until `stop` is set; call `ready` when every partition is served or can't be.

        Raise a fault that a restart may cure, and the last reason if no partition can be served.
        """
        broker = self._shared.broker
        await broker.serve(status_subject(ROLE), self._response_status)
        await run_until(
            stop,
            until_closed(broker),
            self._shared.results.run(),
            self._shared.changes.run(partial(send_changes, broker)),
            *(self._serve(number, make, ready) for number, make in self._makers.items()),
        )

    async def _serve(
        self, number: int, make: Callable[[], Partition], ready: Callable[[], None]
    ) -> None:
        """Serve a partition until cancelled. If that is not possible, leave the others alone."""
        try:
            await self._run(number, make, ready)
        except Exception as error:
            if _is_cured_by_restart(error):
                raise
            self._dispatcher.pop(number, None)
            self._rejections.note(number, error)
            self._note_started(number, ready)
        await asyncio.Event().wait()

    async def _run(
        self, number: int, make: Callable[[], Partition], ready: Callable[[], None]
    ) -> None:
        """Run a partition. If its files are damaged, it goes on until a successor has new ones."""
        async with asyncio.TaskGroup() as tasks:
            present: asyncio.Task[None] | None = None
            while True:
                partition, responses = await asyncio.to_thread(make), asyncio.Event()
                successor = tasks.create_task(partition.run(responses.set))
                await responses.wait()
                if present is not None:
                    present.cancel()
                present, self._dispatcher[number] = successor, partition
                self._note_started(number, ready)
                await partition.storing.is_lost.wait()

    def _note_started(self, number: int, ready: Callable[[], None]) -> None:
        """Note that a partition is served, or can't be. After the last one the reader is ready."""
        if number in self._starting:
            self._starting.remove(number)
            if not self._starting:
                ready()

    async def _response_status(self, _request: bytes) -> bytes:
        partitions = [each.status() for _, each in sorted(self._dispatcher.items())]
        return encode_status(ReaderStatus(self._name, partitions, memory_percent()))


def _is_cured_by_restart(error: Exception) -> bool:
    """Return whether a new process may do better, as after a lost connection."""
    return any(
        isinstance(cause, BrokerError | TransientError) and not isinstance(cause, FatalBrokerError)
        for cause in causes(error)
    )
