"""Decides whether a restore is lossless: whether its cut has all that the old wallet has shown.

A lossless restore keeps the API keys, and leaves nothing to repeat or finish. If it were wrong
about that, customers could spend a balance again, so every doubt makes a restore incomplete.
"""

from typing import NamedTuple


class Circumstances(NamedTuple):
    """What a restore from a location knows. The addresses are those of `address_of`."""

    promised_in: str
    """The `complete_in` of the cut."""
    source: str
    target: str
    """The new wallet's location, or "" if it gets the default one."""
    is_current: bool
    """Whether the cut's timeline is the only one in the location that no other has succeeded."""
    has_secret: bool
    has_until: bool
    is_declared_incomplete: bool


def why_incomplete(known: Circumstances) -> str:
    """Return the reason why a restore may lack writes, as a clause, or "" if it is lossless."""
    doubts = [
        (known.is_declared_incomplete, "you have added --incomplete"),
        (known.has_until, "--until discards the later events"),
        (not known.has_secret, "nothing authenticates the backup"),
        (not known.is_current, "another timeline may have later payments"),
        (not known.promised_in, "the wallet was not waiting for its backup at the last cut"),
        (
            known.promised_in != known.source,
            f"the wallet's own backup is {known.promised_in}, and this copy may be outdated",
        ),
        (
            known.target != known.source,
            "the old wallet can go on, because EWALLET_BACKUP doesn't name its location",
        ),
    ]
    return next((reason for applies, reason in doubts if applies), "")
