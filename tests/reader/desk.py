"""A projection over real files that a test drives step by step."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from contracts.chain import Chained, follow
from contracts.messages.changes import Change
from contracts.messages.results import Result
from reader.core.memtable import Memtable
from reader.core.projection import Projection
from reader.core.rows import AnyRow, Cursor, row_of
from reader.core.snapshot import dump_state
from reader.queries.history import History, store
from reader.service.storing import opened


class Desk:
    """A projection and its files. The test says when rows are written.

    With `expands`, decided lists are applied as frames of single events.
    """

    def __init__(self, folder: Path, partition: int = 0, *, expands: bool = False) -> None:
        self._expands = expands
        self.files, self.state = opened(folder, partition)
        self.memtable = Memtable()
        self.history = History(self.memtable, self.files)
        self.projection = Projection(self.state, self.memtable, {})
        self._stream_sequence = self.state.cursor.stream_sequence
        self._taken: Iterator[bytes] | None = None

    def take(self, data: bytes, changes: list[Change] | None = None) -> dict[str, list[Result]]:
        self._stream_sequence += 1
        step = follow(self.projection.cursor.tip, data)
        assert isinstance(step, Chained), step
        content = step.frame if self._expands else step.content
        return self.projection.apply(content, Cursor(step.tip, self._stream_sequence), changes)

    def take_all(self, frames: Sequence[bytes]) -> None:
        for data in frames:
            self.take(data)

    def begin_storing(self) -> None:
        """Take the pending rows, unless others are being written."""
        if self._taken is None:
            self._taken = dump_state(self.projection)
            self.memtable.begin_writing()

    def end_storing(self) -> None:
        """Write the rows that were taken."""
        if self._taken is not None:
            taken, self._taken = self._taken, None
            try:
                store(self.files, self.memtable.writing, taken)
            except OSError:
                self.memtable.fail_writing()
                raise
            self.memtable.end_writing()

    def store_pending(self) -> None:
        self.end_storing()
        self.begin_storing()
        self.end_storing()


def stored_rows(folder: Path, partition: int = 0) -> list[AnyRow | None]:
    """Return for each stored sequence the newest row up to it."""
    files, state = opened(folder, partition)
    return [
        next((row_of(row) for each in files.segments[::-1] if (row := each.until(sequence))), None)
        for sequence in range(1, state.cursor.tip.sequence + 1)
    ]
