"""Partitions that a process no longer works for, while it goes on with the others.

A damaged journal, or a bug that its history sets off, concerns one partition. That partition stays rejected
until a person has looked at it and starts the process again.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Coroutine
from typing import Any

from contracts.partitions import partition_title
from infra.runtime.process import FATAL_ERRORS, causes

_log = logging.getLogger(__name__)


class Quarantine:
    """The rejected partitions of one process."""

    def __init__(self, needed: Collection[int]) -> None:
        self.needed = frozenset(needed)
        """The process ends once all of these are rejected, with the last reason."""
        self.reasons: dict[int, str] = {}
        """Partition → a sentence for the operator."""

    async def contain(
        self, partition: int, work: Coroutine[Any, Any, None], reject: Callable[[], None]
    ) -> None:
        """Do a partition's work until cancelled. If it fails, call `reject` and leave others alone."""
        try:
            await work
        except Exception as error:  # noqa: BLE001  # logged, and the partition stands still
            self.note(partition, error)
            reject()
        await asyncio.Event().wait()

    def note(self, partition: int, error: Exception) -> None:
        """Log why a partition is rejected. Raise the error if no needed partition is left."""
        name, found = partition_title(partition), list(causes(error))
        known = next((cause for cause in found if isinstance(cause, FATAL_ERRORS)), None)
        if known is None:
            self.reasons[partition] = f"A bug stopped it: {found[0]!r}. The log says where."
            _log.critical("%s: a bug stopped it", name, exc_info=found[0])
        else:
            self.reasons[partition] = str(known)
        _log.error(
            "%s is rejected, the others go on: %s Restart this process once that is repaired.",
            name,
            self.reasons[partition],
        )
        if self.needed <= self.reasons.keys():
            raise error
