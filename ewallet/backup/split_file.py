r"""The file that carries a split from a cluster with an archive to its successor.

    ewallet split 1\n      magic string and format version
    a sealed `Origin` in MessagePack

It has only the journals' ends, so it is no backup: the past stays in the archive.
"""

from pathlib import Path
from typing import Final

import msgspec

from ewallet.backup.continuation import Origin
from infra.backup.timeline import BrokenSealError, seal, unseal
from infra.runtime.process import FatalError
from infra.storage.s3 import S3Path

_MAGIC: Final = b"ewallet split 1\n"
_SEALED_AS: Final = "The split file"


def encode_split_file(origin: Origin, secret: str | None) -> bytes:
    """Return the file's content. Without a secret, its seal is only a checksum."""
    return _MAGIC + seal(secret or "", _SEALED_AS, msgspec.msgpack.encode(origin))


def read_split_file(path: Path | S3Path, secret: str | None) -> Origin | None:
    """Return None for any other kind of file. Raise FatalError or OSError."""
    with path.opener()() if isinstance(path, S3Path) else path.open("rb") as file:
        if file.read(len(_MAGIC)) != _MAGIC:
            return None
        data = file.read()
    try:
        return msgspec.msgpack.decode(unseal(secret, _SEALED_AS, data), type=Origin)
    except (BrokenSealError, msgspec.DecodeError) as error:
        raise FatalError(
            f"{path} can't be restored, and nothing was changed. {error}. Use the old wallet's"
            " secret, or --without-secret if it had none, or run `ewallet split` again."
        ) from error
