"""The data folder of an embedded wallet: its files and its lock.

- lock: held by the `ewallet up` that runs on this folder, and by its nats-server
- nats/: nats-server's store with the journals and the slot map
- nats-server.conf: written at every start, with new passwords
- history/: files of the writers and readers, by partition; rebuilt from the journals if missing
- high-water-marks/: each journal's high-water mark (its newest durable frame), to detect data loss
- sql.duckdb, sql.duckdb.parquet/: the tables that `ewallet sql` queries; rebuilt if missing
- logs/: one file for each child process
"""

import asyncio
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from contracts.subjects import JOURNAL_STREAM_PREFIX
from infra.runtime.process import FatalError
from infra.storage.checked_file import make_folder, new_file

LOG_BYTES_MAX = 10 * 1024 * 1024
PREDECESSOR_GRACE_S = 5.0
"""How long a nats-server may take to exit after its supervisor was killed."""
PRIVATE_FILE = 0o600
PRIVATE_FOLDER = 0o700


class DataFolder:
    """The paths inside a data folder, as described in the module docstring."""

    def __init__(self, root: Path) -> None:
        """Take an absolute path."""
        self.root = root
        self.lock = root / "lock"
        self.store = root / "nats"
        self.nats_configuration = root / "nats-server.conf"

    @property
    def partitions(self) -> int:
        """The number of partitions of the wallet in this folder, 0 if there is none yet."""
        return len(list(self.store.glob(f"jetstream/*/streams/{JOURNAL_STREAM_PREFIX}[0-9]*")))

    def log(self, name: str) -> Path:
        """The log file of the child process `name`."""
        return self.root / "logs" / f"{name}.log"


def open_data_folder(path: Path) -> DataFolder:
    """Return the data folder at `path`, creating it if needed. Raise FatalError on failure."""
    root = path.expanduser().absolute()
    try:
        make_folder(root / "logs", PRIVATE_FOLDER)
        root.chmod(PRIVATE_FOLDER)
    except OSError as error:
        raise FatalError(
            f"The data folder {root} cannot be made or written: {error.strerror}"
        ) from error
    return DataFolder(root)


async def lock_folder(folder: DataFolder) -> int:
    """Lock the folder and return the lock's file descriptor. Raise FatalError if it is in use.

    nats-server inherits the descriptor, so the folder stays locked if this process is killed and
    the server survives. The kernel releases the lock when both have exited.
    """
    descriptor = os.open(folder.lock, os.O_RDWR | os.O_CREAT, PRIVATE_FILE)
    try:
        async with asyncio.timeout(PREDECESSOR_GRACE_S):
            while not _try_lock(descriptor):  # noqa: ASYNC110 - its holder is another process
                await asyncio.sleep(0.02)
    except TimeoutError:
        holder = os.read(descriptor, 32).decode("ascii", "replace").strip()
        os.close(descriptor)
        raise FatalError(
            f"Another `ewallet up` (process {holder or 'unknown'}) or its nats-server runs on the"
            f" data folder {folder.root}: stop it first, or give this one its own folder with"
            " --data-dir or EWALLET_DATA_DIR"
        ) from None
    os.ftruncate(descriptor, 0)
    os.write(descriptor, f"{os.getpid()}\n".encode("ascii"))
    return descriptor


def is_locked(folder: DataFolder) -> bool:
    """Return whether a wallet or a nats-server runs on the folder."""
    try:
        with folder.lock.open("rb") as file:
            return not _try_lock(file.fileno())
    except FileNotFoundError:
        return False


def _try_lock(descriptor: int) -> bool:
    """Take the advisory lock on an open file without waiting. Return whether that worked."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def new_private_file(path: Path) -> Iterator[BinaryIO]:
    """Open a file that only its owner can read. It appears atomically, once it is durable."""
    with new_file(path) as file:
        os.fchmod(file.fileno(), PRIVATE_FILE)
        yield file


def write_private(path: Path, text: str) -> None:
    """Atomically replace the file at `path`. Only its owner can read it."""
    with new_private_file(path) as file:
        file.write(text.encode())


def rotate_log(path: Path) -> None:
    """Rename a log file that is larger than LOG_BYTES_MAX to `<name>.1`."""
    if path.exists() and path.stat().st_size > LOG_BYTES_MAX:
        path.replace(path.with_name(path.name + ".1"))
