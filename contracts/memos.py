"""Memos: a payment's reference and metadata as one value, which only the edges look into.

    reference ␞ key ␟ value ␞ key ␟ value        in the order of the keys

Commands, events, rows and responses carry a memo as opaque text, and writers fingerprint and
journal it as it is. The separators are ASCII's record and unit separators, which no reference, key
or value may contain. A memo without metadata is just its reference, as in journals before format 9.

A transaction's metadata is in the memo of its first transfer. An account's memo has no reference.
"""

from collections.abc import Mapping
from typing import Final

from contracts.identifiers import ID_SYNTAX, is_identifier
from contracts.limits import (
    ID_LENGTH_MAX,
    METADATA_BYTES_MAX,
    METADATA_PAIRS_MAX,
    REFERENCE_BYTES_MAX,
    REFERENCE_LENGTH_MAX,
)
from contracts.references import character_problem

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
    if PAIR_SEPARATOR not in memo:
        return {}
    pairs = (pair.partition(_VALUE_SEPARATOR) for pair in memo.split(PAIR_SEPARATOR)[1:])
    return {key: value for key, _, value in pairs}


def with_metadata_of(other: str, reference: str) -> str:
    """Return the memo with a reference and the metadata of another memo."""
    _, separator, pairs = other.partition(PAIR_SEPARATOR)
    return reference + separator + pairs


def is_long(memo: str) -> bool:
    """Return whether a memo has more bytes than any reference."""
    return len(memo) > REFERENCE_LENGTH_MAX and len(memo.encode()) > REFERENCE_BYTES_MAX


def metadata_problem(metadata: Metadata) -> str | None:
    """Return why metadata is not valid, as the predicate of a sentence, or None."""
    if len(metadata) > METADATA_PAIRS_MAX:
        return f"must have at most {METADATA_PAIRS_MAX} pairs, but has {len(metadata):,}"
    size = 0
    for key, value in metadata.items():
        if not is_identifier(key):
            return f"must have keys of {ID_SYNTAX}, but has {key[: ID_LENGTH_MAX + 1]!a}"
        if not value:
            return f"must not have empty values; leave out the key {key}"
        if problem := character_problem(value):
            return f"{problem} of the value of {key}"
        size += len(key) + len(value.encode())
    if size > METADATA_BYTES_MAX:
        return f"must have at most {METADATA_BYTES_MAX} bytes of keys and values, but has {size:,}"
    return None
