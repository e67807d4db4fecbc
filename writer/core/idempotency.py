"""The outcomes of transfers, found by `(from_account_id, transaction_id)`.

A record has 29 bytes: 16 of the name's fingerprint, 6 of the deciding event's sequence, 6 of the
content's fingerprint, and 1 of the outcome. New records are kept here until they are in a file.
Before a group is decided, the service looks up older ones in the files, and passes them in.
"""

from typing import Any, Final, Protocol

import numpy as np
from msgspec import Struct, msgpack
from numpy.typing import NDArray

from contracts.messages.batches import Columns, Numbers, TransferBatch
from contracts.rejections import Rejection
from infra.storage import ids
from infra.storage.ids import NAME, Memtable, Names
from writer.core.fingerprints import CONTENT_BYTES, TransferFingerprints, Words

_NAME_BYTES: Final = 16
_SEQUENCE_BYTES: Final = 6
_AFTER_SEQUENCE: Final = _NAME_BYTES + _SEQUENCE_BYTES
_AFTER_CONTENT: Final = _AFTER_SEQUENCE + CONTENT_BYTES
RECORD_BYTES: Final = _AFTER_CONTENT + 1
_MOVED: Final = b"\0"

_RECORD: Final = np.dtype(
    [
        ("name", NAME),
        ("high_sequence", ">u2"),
        ("low_sequence", ">u4"),
        ("content", f"V{CONTENT_BYTES}"),
        ("outcome", "u1"),
    ]
)
assert _RECORD.itemsize == RECORD_BYTES
_NONE: Final = bytes(RECORD_BYTES)

Records = NDArray[Any]
"""Each is a _RECORD."""


class Decided(Struct, frozen=True):
    """The record of a decided transfer."""

    first_sequence: int
    content: bytes
    reason: Rejection | None
    """Why it was rejected; None if the money moved."""


class Naming(Protocol):
    """Commands, steps and events with the fields that name a transfer."""

    @property
    def from_account_id(self) -> str: ...  # noqa: D102  # as everywhere
    @property
    def transaction_id(self) -> str: ...  # noqa: D102  # as everywhere


class Contents(Naming, Protocol):
    """Commands, steps and events with all fields that say what a transfer is."""

    @property
    def to_account_id(self) -> str: ...  # noqa: D102  # as everywhere
    @property
    def amount_minor(self) -> int: ...  # noqa: D102  # as everywhere
    @property
    def currency(self) -> str: ...  # noqa: D102  # as everywhere
    @property
    def reference(self) -> str: ...  # noqa: D102  # as everywhere


class IdempotencyStore:
    """The outcomes of transfers by name, under the key that the journal's first epoch brings."""

    def __init__(self) -> None:
        self.fingerprints: TransferFingerprints | None = None
        self.recent: dict[bytes, bytes] = {}
        """Fingerprint of the name → record, for those that were added one by one."""
        self.memtable = Memtable(RECORD_BYTES)
        """All other records that are in no file."""
        self.writing = Memtable(RECORD_BYTES)
        """Records that are being written to a file."""
        self.known: dict[bytes, bytes] = {}
        """Earlier records of the names that may be looked up now; empty for none."""

    @property
    def key(self) -> bytes | None:
        """The key of all fingerprints, None before the first epoch."""
        return None if self.fingerprints is None else self.fingerprints.key

    def set_key(self, key: bytes) -> None:
        """Set the key of the journal's first epoch. Every later epoch has the same key."""
        if self.fingerprints is None:
            self.fingerprints = TransferFingerprints(key)

    def name(self, of: Naming) -> bytes:
        """Return the fingerprint by which a transfer is found."""
        return self._known().name(of.from_account_id, of.transaction_id)

    def find(self, from_account_id: str, transaction_id: str) -> Decided | None:
        """Return the outcome of a name, None if it has none here."""
        name = self._known().name(from_account_id, transaction_id)
        # KeyError if no file was asked, because the id may be used.
        record = self.recent.get(name) or self.known[name]
        return _decoded(record) if record else None

    def content(self, of: Contents) -> bytes:
        """Return the fingerprint that must be the same in a repeat of a transfer."""
        return self._known().content(of.to_account_id, of.amount_minor, of.currency, of.reference)

    def remember(self, of: Contents, sequence: int, reason: Rejection | None) -> None:
        """Add the outcome of a name that has none yet."""
        name = self.name(of)
        outcome = _MOVED if reason is None else bytes((reason,))
        record = name + sequence.to_bytes(_SEQUENCE_BYTES, "big") + self.content(of) + outcome
        self.recent[name] = record

    def look_up(self, names: Names, stored: dict[bytes, bytes]) -> None:
        """Prepare to find these names. `stored` has the records that files hold of them."""
        self.known = stored | self.memtable.find(names) | self.writing.find(names)

    def gather(self) -> None:
        """Put all new records where thousands are found at once."""
        if self.recent:
            records = np.frombuffer(b"".join(self.recent.values()), np.uint8)
            self.memtable.add(records.reshape(-1, RECORD_BYTES))
            self.recent = {}

    # --- many transfers at once ---

    def records(self, transfers: TransferBatch, columns: Columns) -> tuple[Words, Records]:
        """Return the fingerprints of a list's accounts, and a record for each transfer.

        The records are still without sequences and outcomes.
        """
        accounts, names, contents = self._known().of_batch(transfers, columns)
        records = np.zeros(len(names), _RECORD)
        records["name"] = names.view(NAME).ravel()
        records["content"] = np.ndarray(
            len(contents), f"V{CONTENT_BYTES}", contents, strides=contents.strides[:1]
        )
        return accounts, records

    def duplicate(self, records: Records) -> tuple[Numbers, NDArray[np.uint8]]:
        """Return the sequences and codes of the first transfers that these repeat.

        The sequence is 0 for a new transfer, and if the first one had another content.
        """
        found = b"".join(self.known.get(name, _NONE) for name in records["name"].tolist())
        first = np.frombuffer(found, _RECORD)
        sequences = first["high_sequence"].astype(np.int64) << 32 | first["low_sequence"]
        return np.where(first["content"] == records["content"], sequences, 0), first["outcome"]

    def remember_all(self, records: Records, sequences: Numbers, codes: NDArray[np.uint8]) -> None:
        """Add outcomes for records of a list, whose names have none and differ."""
        records["high_sequence"], records["low_sequence"] = sequences >> 32, sequences & 0xFFFF_FFFF
        records["outcome"] = codes
        self.memtable.add(records.view(np.uint8).reshape(-1, RECORD_BYTES))

    # --- files and snapshots ---

    def begin_writing(self) -> ids.Records:
        """Return the records that are in no file, to be written now.

        Call `end_writing` or `fail_writing` before the next time.
        """
        assert not len(self.writing.all), "one file is written at a time"
        self.gather()
        self.writing, self.memtable = self.memtable, self.writing
        return self.writing.all

    def end_writing(self) -> None:
        """Forget the records that were written to a file."""
        self.writing.clear()

    def fail_writing(self) -> None:
        """Keep the records that could not be written."""
        self.memtable.add(self.writing.all)
        self.end_writing()

    def dump_state(self) -> bytes:
        """Return the chunk of a snapshot. Records are kept in files of their own."""
        return msgpack.encode(self.key)

    def load_state(self, chunk: bytes) -> None:
        """Restore a frozen state."""
        key = msgpack.decode(chunk, type=bytes | None)
        if key is not None:
            self.set_key(key)

    def _known(self) -> TransferFingerprints:
        assert self.fingerprints is not None, "a journal begins with an epoch"
        return self.fingerprints


def _decoded(record: bytes) -> Decided:
    outcome = record[_AFTER_CONTENT]
    return Decided(
        first_sequence=int.from_bytes(record[_NAME_BYTES:_AFTER_SEQUENCE], "big"),
        content=record[_AFTER_SEQUENCE:_AFTER_CONTENT],
        reason=Rejection(outcome) if outcome else None,
    )
