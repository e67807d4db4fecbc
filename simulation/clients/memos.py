"""The workload's references and metadata: a few common values, some rare ones, and the largest."""

from random import Random
from typing import Final

from contracts.limits import METADATA_BYTES_MAX, METADATA_PAIRS_MAX, REFERENCE_LENGTH_MAX
from contracts.memos import memo_of, metadata_of, reference_of

REFERENCES: Final = ("", "", "", "rent", "Miete für Mai", "7")

_TYPES: Final = ("sale", "sale", "Gebühr", "7")
"""The last is also a reference and an order, which a search must tell apart."""
_PAIR_BYTES: Final = METADATA_BYTES_MAX // METADATA_PAIRS_MAX
_LARGEST_REFERENCE: Final = "💶" * REFERENCE_LENGTH_MAX
_LARGEST_METADATA: Final = {
    f"{number:02}": "v" * (_PAIR_BYTES - 2) for number in range(METADATA_PAIRS_MAX)
}


def random_metadata(rng: Random) -> dict[str, str]:
    """Return metadata, which is often empty."""
    if rng.random() < 0.03:
        return _LARGEST_METADATA
    pairs = {"type": rng.choice(_TYPES), "shop": rng.choice("ab"), "order": str(rng.randrange(30))}
    return dict(rng.sample([*pairs.items()], rng.choice((0, 0, 1, 2, 3))))


def random_memo(rng: Random) -> str:
    """Return the memo of a payment or a hold."""
    metadata = random_metadata(rng)
    is_largest = metadata is _LARGEST_METADATA
    return memo_of(_LARGEST_REFERENCE if is_largest else rng.choice(REFERENCES), metadata)


def conflicting_memo(rng: Random, memo: str) -> str:
    """Return a memo with another reference, with a pair less, or with another value."""
    reference, metadata = reference_of(memo), metadata_of(memo)
    key = rng.choice([*metadata] or ["type"])
    rest = {other: value for other, value in metadata.items() if other != key}
    variants = memo_of("!", metadata), memo_of(reference, rest | {key: "!"})
    return rng.choice((*variants, memo_of(reference, rest)) if metadata else variants)
