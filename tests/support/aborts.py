"""Lets a service that runs inside a test abort (`infra.fail_stop`), as if it were a process."""

import asyncio
import shutil
from collections.abc import Coroutine
from contextvars import copy_context
from pathlib import Path
from typing import Any

from infra.fail_stop import EXIT
from simulation.broker.broker import MemoryBroker


class InProcessService:
    """The tasks of one service. Nothing that they do after an abort has any effect."""

    def __init__(self, connection: MemoryBroker, folder: Path) -> None:
        """`folder` holds the service's files."""
        self.abort_error: Exception | None = None
        self._connection = connection
        self._folder = folder
        self._files_at_abort = folder.with_name(f"{folder.name}.at-abort")
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine as a part of this service."""
        context = copy_context()
        context.run(EXIT.set, self._exit)
        self._tasks.append(asyncio.create_task(work, context=context))
        return self._tasks[-1]

    def reset_files(self) -> None:
        """Undo what the tasks wrote while they unwound after an abort. They must have ended."""
        if self.abort_error is not None:
            shutil.rmtree(self._folder)
            self._files_at_abort.rename(self._folder)

    def _exit(self, error: Exception) -> None:
        if self.abort_error is not None:
            return
        self.abort_error = error
        self._connection.die()
        shutil.copytree(self._folder, self._files_at_abort)
        for task in self._tasks:
            task.cancel()
