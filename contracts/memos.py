"""Memos: a payment's reference and metadata as one value, which only the edges look into.

    reference ␞ key ␟ value ␞ key ␟ value        in the order of the keys

Commands, events, rows and responses carry a memo as opaque text, and writers fingerprint and
journal it as it is. The separators are ASCII's record and unit separators, which no reference, key
or value may contain. A memo without metadata is just its reference, as in journals before format 9.
"""

from collections.abc import Mapping
from typing import Final

Metadata = Mapping[str, str]

PAIR_SEPARATOR: Final = "\x1e"
_VALUE_SEPARATOR: Final = "\x1f"


def memo_of(reference: str, metadata: Metadata) -> str:
    """Encode a valid reference and valid metadata. The order of the pairs makes no difference."""
    pairs = (key + _VALUE_SEPARATOR + metadata[key] for key in sorted(metadata))
    return PAIR_SEPARATOR.join((reference, *pairs))


def reference_of(memo: str) -> str:
    """Return a memo's reference, which may be empty."""
    return memo.partition(PAIR_SEPARATOR)[0]


def metadata_of(memo: str) -> dict[str, str]:
    """Return a memo's metadata, ordered by key."""
    pairs = (pair.partition(_VALUE_SEPARATOR) for pair in memo.split(PAIR_SEPARATOR)[1:])
    return {key: value for key, _, value in pairs}
