"""The fence: a new wallet ends an old timeline by taking the number of its next cut.

A wallet that waits for its backup shows nothing new before it has created that cut. So from then on
it acknowledges nothing, even if it is paused or cut off and never learns why.

    old timeline   … 41 │ 42 closed by B │                 43 closed by B, final
    new timeline B       restore            first cut ─▶   only now B shows anything

The closing cuts have no messages. Of two restores, the one that closes last may start. The final
cut follows the new wallet's first, so the wallet that wins can always be restored. A split has no
restore, and closes its parent just before its first cut.

A timeline that has never waited is not closed: its wallet would pay on, only without a backup. All
calls block, and raise OSError if the location can't be used.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from backup.history.stored_cuts import Cut, load_cut, store_cut
from infra.backup.cut_counter import CutCount
from infra.backup.locations import Location
from infra.backup.succession import (
    Closure,
    closer_of,
    has_lost_to,
    is_confirmed,
    newest_cut_numbers,
    outrun_message,
    overtaken_message,
    superseded_by,
)
from infra.backup.timeline import BrokenSealError, cut_numbers
from infra.runtime.process import FatalError


class Head(NamedTuple):
    """The newest cut of a timeline."""

    cut: Cut
    secret: str
    """The one that seals the cut, or "" if that is unknown. A forgery must not become authentic."""


def read_head(location: Location, timeline: str, secret: str) -> Head | None:
    """Return None if a timeline has never waited, or if its newest cut is damaged."""
    head = _read_newest(location, timeline, secret)
    return head if head and head.cut.has_waited else None


def _read_newest(location: Location, timeline: str, secret: str) -> Head | None:
    for number in newest_cut_numbers(location, timeline, secret)[-1:]:
        for known in (secret, ""):
            with suppress(BrokenSealError):
                return Head(load_cut(location, timeline, number, known or None), known)
    return None


def read_heads(location: Location, timelines: Iterable[str], secret: str) -> list[Head]:
    """Return the heads that a restore must close, oldest first."""
    heads = (read_head(location, each, secret) for each in sorted(timelines, key=int))
    return [head for head in heads if head and not final_closer(location, head.cut)]


def is_newest(location: Location, cut: Cut) -> bool:
    """Return whether a cut that was just created counts.

    If its author was paused, the number may have been used and pruned meanwhile.
    """
    return not cut_numbers(location, cut.timeline, after=cut.number)


def close(location: Location, head: Head, successor: str) -> None:
    """Close a timeline for a restored one, which has claimed it.

    The promise stays, because the successor shows nothing yet. Raise FatalError unless `head` is
    still the newest cut.
    """
    if not _append(location, head, Closure(successor), head.cut.complete_in):
        raise gone_on_error(location)


def gone_on_error(location: Location) -> FatalError:
    """Return the error of a restore that has read a cut which is no longer the newest."""
    return FatalError(
        f"The wallet of {location} has run since this restore began, or another restore has taken"
        " the location over. Stop that wallet, and restore again, into a new data folder or empty"
        " servers."
    )


def close_predecessors(location: Location, timeline: str, secret: str, *, is_final: bool) -> None:
    """Close the timelines that a new one has claimed, unless it has already.

    Once that `is_final`, no other restore can start from them, and they no longer count as
    complete. Raise FatalError if one has run since the claim, or has another successor.
    """
    lengths = superseded_by(location, timeline, None)  # the secret may have been replaced since
    for old in sorted(lengths, key=int):
        while head := read_head(location, old, secret):
            cut = head.cut
            closer = closer_of(location, old, cut.closure)
            if closer and closer != timeline and closer not in lengths:
                raise FatalError(overtaken_message(location, closer))
            if final_closer(location, cut) or (closer == timeline and not is_final):
                break
            if closer != timeline and _has_outrun(location, head, timeline, lengths[old]):
                raise FatalError(outrun_message(location, old))
            promise = "" if is_final else cut.complete_in
            if _append(location, head, Closure(timeline, is_final), promise):
                break


def _has_outrun(location: Location, head: Head, successor: str, claimed_length: int) -> bool:
    """Return whether a claimed timeline may have shown something since the claim."""
    if not (head.secret or claimed_length):  # a claim gives another secret's timeline the length 0
        return False
    has_grown = head.cut.length > claimed_length
    return has_grown and not has_lost_to(location, head.cut.timeline, successor, head.secret)


def withdraw_promise(
    location: Location, timeline: str, secret: str, count: CutCount | None = None
) -> None:
    """Make sure that no restore takes a location for complete, before its wallet stops waiting.

    The cut that says so also takes the number of an upload that may still be on its way. A new
    `count` leaves the data folder's other copies behind. Raise FatalError if a restore has closed
    the timeline, or one that it has claimed.
    """
    if not is_confirmed(location, timeline, None):  # a restore may still start from a predecessor
        close_predecessors(location, timeline, secret, is_final=True)
    while head := _read_newest(location, timeline, secret):
        if closer_of(location, timeline, head.cut.closure):
            raise FatalError(f"A restore has just taken {location} over, so this wallet stops.")
        counted = replace(head.cut, count=count or head.cut.count)
        if _append(location, Head(counted, head.secret), None, ""):
            return


def final_closer(location: Location, cut: Cut) -> str:
    """Return the timeline that has closed a newest cut's timeline for good, or ""."""
    if cut.closure and cut.closure.is_final:
        return closer_of(location, cut.timeline, cut.closure)
    return ""


def _append(location: Location, head: Head, closure: Closure | None, complete_in: str) -> bool:
    """Store a cut without messages after a head. Return False if that is no longer the newest."""
    number = head.cut.number + 1
    cut = replace(
        head.cut.since(head.cut),
        number=number,
        tails=(),
        complete_in=complete_in,
        api_keys=None,
        fences=(*head.cut.fences, number),
        closure=closure,
    )
    try:
        store_cut(location, cut, head.secret)
    except FileExistsError:
        return False
    return is_newest(location, cut)
