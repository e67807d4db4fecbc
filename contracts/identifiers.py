"""The syntax of account ids and transaction ids, which together form an idempotency key.

Keys and messages join ids with a space or NUL, and page tokens escape their dots with `~`. So
these three must never become id characters. An id is not a valid token of a NATS subject.
"""

import re
from collections.abc import Collection
from string import ascii_letters, digits
from typing import Final

from contracts.limits import ID_LENGTH_MAX

IdempotencyKey = tuple[str, str]
"""Identifies a transfer: (payer's account id, transaction id)."""

ID_PATTERN: Final = r"^\.*[A-Za-z0-9_:-][A-Za-z0-9_:.-]*$"
"""An id of any length. It is not only dots, because `.` and `..` would change a URL's path."""

PREFIX_PATTERN: Final = r"^[A-Za-z0-9_:.-]+$"
"""The beginning of an id, which may be only dots."""

PREFIX_SYNTAX: Final = f"1 to {ID_LENGTH_MAX} characters from A-Z a-z 0-9 _ - : ."
ID_SYNTAX: Final = f"{PREFIX_SYNTAX} (not only dots)"
"""The rules, for error messages and documents."""

_IDENTIFIER: Final = re.compile(ID_PATTERN)
_LENGTHS: Final = frozenset(range(1, ID_LENGTH_MAX + 1))
_CHARACTERS: Final = f"{ascii_letters}{digits}_-:.".encode()
_ONLY_DOTS: Final = frozenset("." * length for length in _LENGTHS)


def is_identifier(text: str) -> bool:
    """Return whether a string is a valid id of an account, a transaction or a hold."""
    return len(text) <= ID_LENGTH_MAX and _IDENTIFIER.fullmatch(text) is not None


def is_id_prefix(text: str) -> bool:
    """Return whether a string is valid as the prefix by which a listing selects ids."""
    return len(text) in _LENGTHS and has_id_characters(text)


def are_identifiers(texts: Collection[str]) -> bool:
    """Return whether all strings are valid ids. Much faster than checking them one by one."""
    joined = "".join(texts)
    if "." in joined and not _ONLY_DOTS.isdisjoint(texts):
        return False
    return has_id_characters(joined) and _LENGTHS.issuperset(map(len, texts))


def has_id_characters(text: str) -> bool:
    """Return whether a string of any length contains only characters allowed in ids."""
    return not text.encode("ascii", "replace").translate(None, _CHARACTERS)
