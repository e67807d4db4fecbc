"""Witness files: the newest durable frame of a journal, remembered outside the broker's store.

A nats-server that finds its files damaged cuts them, and starts as if nothing was missing. The
witness shows that a journal ends too early or has another history, before anything is appended.

A write is not synced: it survives the death of the process, but maybe not a power cut. Then the
witness is old, never wrong. A damaged file counts as empty: the other service has a witness of its
own, and each snapshot names the last frame that it includes.
"""

from __future__ import annotations

import fcntl
import os
import struct
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

from contracts.messages.frames import HASH_BYTES
from contracts.parties import party_name

_MAGIC: Final = b"witness\x01"
_BODY: Final = struct.Struct(f"<8sqq{HASH_BYTES}s")  # magic, sequence, stream sequence, hash
_CHECKSUM_BYTES: Final = 24


class Witnessed(NamedTuple):
    """A durable frame."""

    sequence: int
    """The sequence of its last event."""
    hash: bytes
    stream_sequence: int


class WitnessInUse(Exception):
    """Another process has the file open."""


def witness_path(data_dir: Path, party: int, keeper: str) -> Path:
    """Return the path of a keeper's ("writer" or "reader") witness of a party's journal."""
    return data_dir / "witness" / f"{party_name(party)}-{keeper}.witness"


def read_witness(path: Path) -> Witnessed | None:
    """Return the newest witnessed frame, None if there is none or the file is damaged."""
    record = path.read_bytes()[: _BODY.size + _CHECKSUM_BYTES] if path.exists() else b""
    if len(record) < _BODY.size:
        return None
    _, sequence, stream_sequence, frame_hash = _BODY.unpack_from(record)
    witness = Witnessed(sequence, frame_hash, stream_sequence)
    return witness if _packed(witness) == record else None


def newest_witness_path(data_dir: Path, party: int) -> Path | None:
    """Return the witness of a party that reaches furthest, among all keepers in a data folder."""
    reached = dict[Path, int]()
    pattern = witness_path(data_dir, party, "*")
    with suppress(PermissionError):  # a command may run as another user than the services
        for path in pattern.parent.glob(pattern.name):
            if witnessed := read_witness(path):
                reached[path] = witnessed.stream_sequence
    return max(reached, key=reached.__getitem__, default=None)


class Witness:
    """One witness file, open for writing. Only one process at a time may open it."""

    def __init__(self, path: Path) -> None:
        """Open the file, or create an empty one. Raise WitnessInUse."""
        path.parent.mkdir(parents=True, exist_ok=True)
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o666)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(self._fd)
            raise WitnessInUse(
                f"{path} is used by another process: run one writer and one reader on a data folder"
            ) from error
        self.newest = read_witness(path)

    def record(self, sequence: int, frame_hash: bytes, stream_sequence: int) -> None:
        """Write a durable frame: its last event's sequence, its hash and its stream sequence.

        Ignore a frame that is not newer than the newest one, as when a journal is read again.
        """
        if self.newest is not None and stream_sequence <= self.newest.stream_sequence:
            return
        self.newest = Witnessed(sequence, frame_hash, stream_sequence)
        os.pwrite(self._fd, _packed(self.newest), 0)

    def close(self) -> None:
        """Sync and close the file."""
        os.fdatasync(self._fd)
        os.close(self._fd)


def _packed(witness: Witnessed) -> bytes:
    body = _BODY.pack(_MAGIC, witness.sequence, witness.stream_sequence, witness.hash)
    return body + blake2b(body, digest_size=_CHECKSUM_BYTES).digest()
