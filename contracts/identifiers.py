"""The syntax of account ids and transaction ids, which together form an idempotency key."""

import re
from collections.abc import Collection
from string import ascii_letters, digits
from typing import Final

from contracts.limits import ID_LENGTH_MAX

IdempotencyKey = tuple[str, str]
"""Identifies a transfer: (payer's account id, transaction id)."""

ID_PATTERN: Final = f"^[A-Za-z0-9_-]{{1,{ID_LENGTH_MAX}}}$"

_IDENTIFIER: Final = re.compile(ID_PATTERN)
_LENGTHS: Final = frozenset(range(1, ID_LENGTH_MAX + 1))
_CHARACTERS: Final = f"{ascii_letters}{digits}_-".encode()


def is_identifier(text: str) -> bool:
    """Return whether a string is a valid account or transaction id: `[A-Za-z0-9_-]{1,64}`."""
    return _IDENTIFIER.fullmatch(text) is not None


def are_identifiers(texts: Collection[str]) -> bool:
    """Return whether all strings are valid ids. Much faster than checking them one by one."""
    return has_id_characters("".join(texts)) and _LENGTHS.issuperset(map(len, texts))


def has_id_characters(text: str) -> bool:
    """Return whether a string of any length contains only characters allowed in ids."""
    return not text.encode("ascii", "replace").translate(None, _CHARACTERS)
