"""Decides whether a restore is lossless: whether its cut has all that the old wallet has shown.

A lossless restore keeps the API keys, and leaves nothing to repeat or finish. If it were wrong
about that, customers could spend a balance again, so every doubt makes a restore incomplete.
"""

from typing import NamedTuple

from msgspec.structs import replace

from backup.history.stored_cuts import Cut, current_timelines
from backup.restore.origin import Origin
from infra.backup.locations import Location, address_of
from infra.backup.timeline import timelines_with_cuts
from infra.broker.restore_record import begin_restore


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
    is_split: bool = False
    """Whether `ewallet split` has stopped the wallet at this cut, and no successor has run."""
    until_ms: int | None = None
    is_declared_incomplete: bool = False


def of_takeover(location: Location, cut: Cut, secret: str | None) -> Circumstances:
    """Describe a restore that takes the cut's location over, with no other option. Blocks.

    Raise OSError if the location can't be read.
    """
    address = address_of(location)
    current = current_timelines(location, timelines_with_cuts(location), secret)
    return Circumstances(
        promised_in=cut.complete_in,
        source=address,
        target=address,
        is_current=current == [cut.timeline],
        has_secret=secret is not None,
        is_split=cut.split is not None and not (cut.closure and cut.closure.is_final),
    )


def why_incomplete(known: Circumstances) -> str:
    """Return the reason why a restore may lack writes, as a clause, or "" if it is lossless."""
    doubts = [
        (known.is_declared_incomplete, "you have added --incomplete"),
        (known.until_ms is not None, "--until discards the later events"),
        (not known.has_secret, "nothing authenticates the backup"),
        (not known.is_current, "another timeline may have later payments"),
    ]
    if not known.is_split:
        doubts += [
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


def outlook(known: Circumstances) -> str:
    """Return what such a restore would do, as a clause."""
    reason = why_incomplete(known)
    return f"would be incomplete, because {reason}" if reason else "would lose nothing"


class Restored(NamedTuple):
    """A new wallet, and what it may lack."""

    origin: Origin
    certain_ms: int | None
    """Until when it is sure to have every acknowledged write. None if there is none to repeat."""
    doubt: str = ""
    """Why this restore may have lost writes, or "" if it has lost none."""


def classified(origin: Origin, cut: Cut, known: Circumstances) -> Restored:
    """Give the new wallet the old one's API keys if it loses nothing, and otherwise a record."""
    if doubt := why_incomplete(known):
        record = begin_restore(cut.restore, cut.certain_ms, known.until_ms)
        if not known.has_secret:  # anyone may have planted predecessors
            record = replace(record, predecessors=())
        return Restored(replace(origin, api_keys="", restore=record), record.certain_ms, doubt)
    if known.is_split:  # its origin has the keys and the record already
        return Restored(origin, None)
    origin = replace(origin, api_keys=cut.api_keys or "", restore=cut.restore)
    if cut.restore and not cut.restore.is_finished:
        return Restored(origin, cut.restore.certain_ms)
    return Restored(origin, None)


def as_rehearsal(restored: Restored, cut: Cut) -> Restored:
    """Return a restore whose wallet rejects writes until it is kept, also if it is a split's."""
    record = restored.origin.restore
    if record is None or restored.certain_ms is None:  # a split has no record of its own
        record = begin_restore(cut.restore, cut.certain_ms, None)
    origin = replace(restored.origin, restore=replace(record, is_rehearsal=True))
    return Restored(origin, record.certain_ms, restored.doubt)
