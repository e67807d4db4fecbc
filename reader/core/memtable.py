"""The newest rows, which are in no file yet.

Each list of transfers is a part, and so are the single events between two lists. All parts are
written together. Rows only ever move from here to a file, so a look-up in that order finds them,
from any thread.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter

import numpy as np

from contracts.identifiers import IdempotencyKey
from contracts.messages.batches import Numbers
from infra.storage.rows import RowGroup, in_groups
from reader.core.batch_rows import BatchRows
from reader.core.fingerprints import KeyFingerprints, Records, records_of
from reader.core.rows import AnyRow

_sequence = attrgetter("sequence")
_time = attrgetter("at_ms")


class EventRows:
    """Rows of single events. Look-ups are the same as in `infra.storage.segments.Segment`."""

    __slots__ = ("_fingerprints", "names", "rows", "sequences_of")

    def __init__(self, fingerprints: KeyFingerprints) -> None:
        self._fingerprints = fingerprints
        self.rows: list[AnyRow] = []
        self.sequences_of: defaultdict[int, list[int]] = defaultdict(list)
        """Key → sequences of its rows, rising."""
        self.names: dict[IdempotencyKey, int] = {}
        """Name of an outcome or a credit step → its sequence."""

    @property
    def first_sequence(self) -> int:
        """Sequence of the first row."""
        return self.rows[0].sequence

    def until(self, sequence: int) -> AnyRow | None:
        """Return the newest row up to a sequence, None if all are later."""
        at = bisect_right(self.rows, sequence, key=_sequence)
        return self.rows[at - 1] if at else None

    def first_after(self, at_ms: int) -> int | None:
        """Return the sequence of the first row after a time, None if there is none."""
        at = bisect_right(self.rows, at_ms, key=_time)
        return self.rows[at].sequence if at < len(self.rows) else None

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return the newest sequences under a key between two others, the newest first."""
        found = self.sequences_of.get(key, [])
        end = bisect_left(found, before)
        return found[max(bisect_right(found, after), end - count) : end][::-1]

    def named(self, wanted: Mapping[bytes, IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of those names that are here. They come with their fingerprints."""
        return {name: self.names[name] for name in wanted.values() if name in self.names}

    # --- for the files ---

    def row_groups(self) -> Iterator[RowGroup]:
        """Yield the rows as files hold them."""
        return in_groups(self.rows)

    def records(self) -> Records:
        """Return the records under which files find the names."""
        sequences = np.fromiter(self.names.values(), np.int64, len(self.names))
        return records_of(self._fingerprints.names([*self.names]), sequences)

    def index(self) -> Numbers:
        """Return the keys of the rows, and the sequence under each."""
        found = self.sequences_of
        counts = np.fromiter(map(len, found.values()), np.int64, len(found))
        keys = np.fromiter(found, np.int64, len(found)).repeat(counts)
        every = chain.from_iterable(found.values())
        return np.stack([keys, np.fromiter(every, np.int64, len(keys))])


AnyRows = EventRows | BatchRows


class Memtable:
    """The newest rows of one partition."""

    def __init__(self) -> None:
        self.fingerprints = KeyFingerprints()
        self.pending = EventRows(self.fingerprints)
        """Takes the rows of the next single events."""
        self.writing: Sequence[AnyRows] = ()
        """Parts that are being written."""
        self._closed: Sequence[AnyRows] = ()
        """Complete parts in their order. Those that are being written come first."""
        self.slim_count = 0
        """Number of transfers in lists without references that are not being written."""

    @property
    def parts(self) -> Iterator[AnyRows]:
        """Yield the parts with rows, the newest first."""
        pending = self.pending
        if pending.rows:
            yield pending
        yield from reversed(self._closed)

    def add(self, part: BatchRows) -> None:
        """Add the rows of a list after all others."""
        self._close()
        self._closed = [*self._closed, part]
        self.slim_count += part.slim_count

    def begin_writing(self) -> Sequence[AnyRows]:
        """Return all parts, to be written now. Call `end_writing` before the next time."""
        assert not self.writing, "one file is written at a time"
        self._close()
        self.writing, self.slim_count = self._closed, 0
        return self.writing

    def end_writing(self) -> None:
        """Forget the parts that were being written. A file holds them now."""
        self._closed = self._closed[len(self.writing) :]
        self.writing = ()

    def fail_writing(self) -> None:
        """Keep the parts that could not be written. They are written with the next ones."""
        self.writing = ()

    def _close(self) -> None:
        """Let further rows go to a new part."""
        if self.pending.rows:
            self._closed = [*self._closed, self.pending]
            self.pending = EventRows(self.fingerprints)
