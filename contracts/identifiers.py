"""The form of account ids and transaction ids, and of the names that they give to transfers."""

import re
from collections.abc import Collection
from string import ascii_letters, digits
from typing import Final

from contracts.limits import ID_LENGTH_MAX

IdempotencyKey = tuple[str, str]
"""The name of a transfer: (payer's account id, transaction id)."""

ID_PATTERN: Final = f"^[A-Za-z0-9_-]{{1,{ID_LENGTH_MAX}}}$"

_IDENTIFIER: Final = re.compile(ID_PATTERN)
_LENGTHS: Final = frozenset(range(1, ID_LENGTH_MAX + 1))
_CHARACTERS: Final = f"{ascii_letters}{digits}_-".encode()


def is_identifier(text: str) -> bool:
    """Return whether a text may name an account or a transaction: `[A-Za-z0-9_-]{1,64}`."""
    return _IDENTIFIER.fullmatch(text) is not None


def are_identifiers(texts: Collection[str]) -> bool:
    """Return whether all texts are identifiers. One call is much faster than one for each."""
    return has_id_characters("".join(texts)) and _LENGTHS.issuperset(map(len, texts))


def has_id_characters(text: str) -> bool:
    """Return whether a text of any length has only characters that identifiers may have."""
    return not text.encode("ascii", "replace").translate(None, _CHARACTERS)
