"""Which wallet owns a location, after restores and splits have added timelines to it.

A restore or split stores a sealed *claim*, which lists the timelines that were in the new wallet's
location before. The claim takes effect with the new timeline's first cut, so a restore that is
never started succeeds nobody. Nor does a rehearsal, which has a location of its own.

All calls block, and raise OSError.
"""

from contextlib import suppress

import msgspec

from infra.backup.locations import Location
from infra.backup.timeline import (
    BrokenSealError,
    cut_name,
    cut_numbers,
    recent,
    seal,
    timelines,
    unseal,
)


def claim(location: Location, timeline: str, secret: str) -> None:
    """Record that a new timeline succeeds all others in its location."""
    name = _claim_name(timeline)
    others = [each for each in timelines(location) if each != timeline]
    with suppress(FileExistsError):  # an interrupted restore has stored it
        location.create(name, seal(secret, name, msgspec.json.encode(others)))


def superseded_by(location: Location, timeline: str, secret: str | None) -> list[str]:
    """Return the timelines in a claim; none if there is none, or the secret rejects it."""
    name = _claim_name(timeline)
    try:
        return msgspec.json.decode(unseal(secret, name, location.get(name)), type=list[str])
    except (FileNotFoundError, BrokenSealError, msgspec.DecodeError):
        return []


def successor_of(location: Location, timeline: str, secret: str) -> str | None:
    """Return a timeline whose authentic claim and cut prove that it has replaced this one."""
    for other in reversed(timelines(location)):
        if other == timeline or timeline not in superseded_by(location, other, secret):
            continue
        for number in cut_numbers(location, other)[-1:]:
            name = cut_name(other, number)
            with suppress(BrokenSealError):
                unseal(secret, name, location.get(name))
                return other
    return None


def _claim_name(timeline: str) -> str:
    return f"{recent(timeline)}/claim"
