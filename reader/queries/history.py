"""Look-ups in a partition's past, whether its rows are still in memory or in files.

Each look-up searches the rows in memory first and then the files. Rows only ever move in that
direction, so none is missed, from any thread.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import numpy as np

from contracts.accounts import AccountSettings
from contracts.coordination import CREDIT_STEPS
from contracts.identifiers import IdempotencyKey
from contracts.messages.commands import AccountStatus
from infra.storage.checked_file import CorruptFileError
from infra.storage.ids import KEY_BYTES
from infra.storage.partition_store import PartitionStore
from infra.storage.segments import NO_KEYS, Segment
from reader.core.fingerprints import NO_RECORDS, fingerprints_of
from reader.core.memtable import AnyRows, Memtable
from reader.core.rows import (
    HOLDS,
    OUTCOMES,
    SETTINGS,
    AnyRow,
    EntryRow,
    OutcomeRow,
    RejectionRow,
    SettingsRow,
    StepRow,
    TransferRow,
    credit_name,
    row_of,
)


class Page(NamedTuple):
    """Entries of one account, newest first."""

    rows: list[EntryRow]
    next_before_sequence: int | None
    """Where the next page begins; None on the last page."""


_Part = AnyRows | Segment
"""Rows of consecutive events, in memory or in a file."""


class History:
    """The past of one partition. All look-ups raise Damaged if a file that they need is lost."""

    def __init__(self, memtable: Memtable, files: PartitionStore) -> None:
        self._memtable = memtable
        self._files = files

    # --- entries ---

    def page(self, account: int, before: int, from_ms: int, limit: int) -> Page:
        """Return at most `limit` entries of an account before a sequence, and from a time on."""
        found = self._sequences(account, before, limit + 1)
        rows = [self._entry(at) for at in self._prefetched(found)]
        rows = [row for row in rows if row.at_ms >= from_ms]
        more = rows[limit].sequence + 1 if len(rows) > limit else None
        return Page(rows[:limit], more)

    def posted_at(self, account: int, sequence: int) -> int:
        """Return an account's posted balance after a sequence, in minor units."""
        newest = self._sequences(account, sequence + 1, 1)
        return self._entry(newest[0]).balance_of(account) if newest else 0

    def held_at(self, account: int, sequence: int) -> int:
        """Return the amount on hold after a sequence, in minor units."""
        newest = self._sequences(HOLDS + account, sequence + 1, 1)
        return self._step(newest[0]).held_minor if newest else 0

    def settings_at(self, account: int, sequence: int) -> AccountSettings | None:
        """Return an account's terms after a sequence, None if they are those of its opening."""
        newest = self._sequences(SETTINGS + account, sequence + 1, 1)
        if not newest:
            return None
        row = self._row(newest[0])
        assert isinstance(row, SettingsRow)
        return AccountSettings(
            row.owner, row.overdraft_limit_minor, AccountStatus(row.status), row.sequence
        )

    def changes(self, account: int, after: int, tip: int, limit: int) -> list[EntryRow] | None:
        """Return the rows that changed what an account has or holds, the oldest first.

        They come after a sequence and up to the tip. None if there are more than `limit`.
        """
        found = {
            sequence
            for key in (account, HOLDS + account)
            for sequence in self._sequences(key, tip + 1, limit + 1, after)
        }
        if len(found) > limit:
            return None
        return [self._entry(at) for at in self._prefetched(sorted(found))]

    # --- transfers ---

    def outcome(self, name: IdempotencyKey) -> OutcomeRow | None:
        """Return the outcome of a named transfer."""
        return next(iter(self.outcomes([name])), None)

    def outcomes(self, names: Sequence[IdempotencyKey]) -> list[OutcomeRow]:
        """Return the outcomes of those named transfers that have one, in the order of the names."""
        found = self._named(names)
        return [self._outcome(found[name]) for name in names if name in found]

    def steps_until(self, newest: StepRow) -> list[StepRow]:
        """Return the payer's steps of a transfer, from its start to a given one."""
        rows = [newest]
        while rows[-1].previous_step:
            rows.append(self._step(rows[-1].previous_step))
        return rows[::-1]

    def credit_steps(self, name: IdempotencyKey) -> list[StepRow]:
        """Return the payee's steps of a named transfer, oldest first."""
        found = self._named([credit_name(*name, step) for step in CREDIT_STEPS])
        return [self._step(sequence) for sequence in sorted(found.values())]

    def outcomes_before(self, sequence: int, limit: int) -> list[OutcomeRow]:
        """Return the newest outcomes of transfers before a sequence, newest first."""
        found = self._sequences(OUTCOMES, sequence, limit)
        return [self._outcome(at) for at in self._prefetched(found)]

    # --- time ---

    def time_of(self, sequence: int) -> int:
        """Return the time of a sequence between 1 and the tip, Unix ms."""
        return self._row(sequence).at_ms

    def sequence_at(self, at_ms: int, tip: int) -> int:
        """Return the last sequence at or before a time, 0 if there is none."""
        later = tip + 1
        for part in self._parts():
            first = part.first_after(at_ms)
            if first is not None:
                later = min(first, later)
            if first != part.first_sequence:
                break  # older parts have earlier times only
        return later - 1

    # --- inside ---

    def _parts(self) -> Iterator[_Part]:
        yield from self._memtable.parts
        yield from reversed(self._files.segments)

    def _sequences(self, key: int, before: int, count: int, after: int = 0) -> list[int]:
        """Return the newest sequences under a key between two others, the newest first."""
        found: list[int] = []
        for part in self._parts():
            if part.first_sequence >= before:
                continue
            found += part.sequences(key, after, before, count - len(found))
            if len(found) == count or part.first_sequence <= after + 1:
                break
            before = min(before, part.first_sequence)  # it may have moved to the next part
        return found

    def _prefetched(self, sequences: Sequence[int]) -> Sequence[int]:
        """Let the disk read the rows of some sequences ahead. Return the sequences."""
        for segment in reversed(self._files.segments if sequences else ()):
            segment.prefetch(sequences)
            if segment.first_sequence <= min(sequences):
                break
        return sequences

    def _row(self, sequence: int) -> AnyRow:
        """Return the newest row up to a sequence."""
        for part in self._memtable.parts:
            if (row := part.until(sequence)) is not None:
                return row
        for segment in reversed(self._files.segments):
            if (stored := segment.until(sequence)) is not None:
                return row_of(stored)
        raise CorruptFileError(f"no row up to sequence {sequence} is known")

    def _entry(self, sequence: int) -> EntryRow:
        row = self._row(sequence)
        assert isinstance(row, TransferRow | StepRow)
        return row

    def _step(self, sequence: int) -> StepRow:
        row = self._row(sequence)
        assert isinstance(row, StepRow)
        return row

    def _outcome(self, sequence: int) -> OutcomeRow:
        row = self._row(sequence)
        assert isinstance(row, TransferRow | StepRow | RejectionRow)
        return row

    def _named(self, names: Sequence[IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of those names that were used."""
        wanted = self._by_fingerprint(names)
        found: dict[IdempotencyKey, int] = {}
        for part in self._memtable.parts:
            found |= part.named(wanted)
        others = [fingerprint for fingerprint, name in wanted.items() if name not in found]
        for fingerprint, record in self._files.find(others).items():
            found[wanted[fingerprint]] = int.from_bytes(record[KEY_BYTES:], "big")
        return found

    def _by_fingerprint(self, names: Sequence[IdempotencyKey]) -> dict[bytes, IdempotencyKey]:
        sums = self._memtable.fingerprints.names(names)
        return dict(zip(fingerprints_of(sums), names, strict=True))


def store(files: PartitionStore, parts: Sequence[AnyRows], chunks: Iterable[bytes]) -> None:
    """Store rows from memory, and a snapshot after them. Raise as `PartitionStore.store`."""
    rows = [group for part in parts for group in part.row_groups()]
    index = np.concatenate([NO_KEYS, *(part.index() for part in parts)], axis=1)
    records = np.concatenate([NO_RECORDS, *(part.records() for part in parts)])
    files.store(records, chunks, rows, index)
