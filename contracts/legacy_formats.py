"""Everything that exists only to keep journals of earlier formats readable.

Journals are permanent and hash-chained, so they can't be migrated. Nothing else is backward
compatible: not the messages between services, nor snapshots or data folders. `tests/journals` has
a recording of each format.

    format 1     Frames have no callers, and events no owner or reference. These fields were
                 appended with defaults, so they need no code here.
    format 3     A decided batch lacks the numbers of its accounts: `look_up_account_numbers`.
    formats 3-4  A batch has its account ids as an array: `join_account_ids`.
    formats 1-6  Choreography takes steps per transfer. Transfers left unfinished complete by those
                 steps; an outbox could credit them twice. This code is elsewhere:
                 `protocols.saga.CHOREOGRAPHY`, `Protocol.requests` and `Protocol.reactions`, and
                 the writer's `Branches.decide_response`.
    formats 1-7  An epoch does not record its format, and before format 7 a step could be dated
                 before its cause: `ewallet.backup.restore.check_restorable`.
    any early    `RETIRED_REJECTIONS`, and unchecked account ids: `blank_unchecked_ids`.
    archive      An early part, the only copy of its frames, lacks a name: `name_archived_part`.
"""

from collections.abc import Mapping
from itertools import repeat
from typing import Final

import numpy as np
from msgspec import DecodeError, Raw, msgpack
from numpy.typing import NDArray

from contracts.rejections import Rejection

RETIRED_REJECTIONS: Final = frozenset({Rejection.CROSS_PARTITION_NOT_SUPPORTED})
"""Rejections that writers no longer produce. They consumed no idempotency key, so the API never
returns them.
"""

_BATCH_FIELD: Final = 5
_ACCOUNT_IDS_FIELD: Final = 4

_ARRAY_MARKERS: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
"""The first byte of a MessagePack array."""


def join_account_ids(body: bytes) -> bytes:
    """Convert the MessagePack of a format 3 or 4 `DecidedBatch` to the current format.

    Raise one of `frames.DECODE_ERRORS` if it has another shape.
    """
    frame = _fields(body, _BATCH_FIELD)
    batch = _fields(frame[_BATCH_FIELD], _ACCOUNT_IDS_FIELD)
    account_ids = msgpack.decode(batch[_ACCOUNT_IDS_FIELD], type=list[str])
    batch[_ACCOUNT_IDS_FIELD] = Raw(msgpack.encode(" ".join(account_ids)))
    frame[_BATCH_FIELD] = Raw(msgpack.encode(batch))
    return msgpack.encode(frame)


def _fields(struct: bytes | Raw, needed: int) -> list[Raw]:
    fields = msgpack.decode(struct, type=list[Raw])
    if needed >= len(fields):
        raise DecodeError(f"field {needed} is missing")
    return fields


def look_up_account_numbers(ids: NDArray[np.bytes_], known: Mapping[str, int]) -> NDArray[np.int64]:
    """Return the account numbers that a format 3 batch doesn't store; -1 for an unknown id."""
    numbers = map(known.get, map(bytes.decode, ids.tolist()), repeat(-1))
    return np.fromiter(numbers, np.int64, len(ids))


def blank_unchecked_ids(account_ids: list[str]) -> list[str]:
    r"""Replace ids that a NumPy byte string can't represent with "", which no batch can name.

    Early writers opened accounts without checking the characters of the id. In an array, "a\0"
    equals "a", so one account could receive the other's money.
    """
    return [id_ if id_.isascii() and "\0" not in id_ else "" for id_ in account_ids]


def name_archived_part(content: bytes, journal: str) -> bytes:
    """Give an archived part that is a bare array of messages the name of its folder's journal.

    If such a part is misplaced, only the hash chain shows it.
    """
    is_bare = content[0] in _ARRAY_MARKERS
    return msgpack.encode({"journal": journal, "messages": Raw(content)}) if is_bare else content
