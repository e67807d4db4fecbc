"""The state of any object as plain values, to compare a live machine with a replayed one.

It goes field by field, whatever the classes are, so new fields are compared too. Only state that
doesn't come from events is left out.
"""

from array import array
from collections import Counter
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import Any, Final

from msgspec import Struct

from contracts.slot_map import SlotMap

_NOT_MADE_BY_EVENTS: Final = frozenset(
    {
        "_waiting",  # commands that wait for a lock are as good as still queued
        "waiting_count",
        "released",
        "asked",  # what was sent, and how long ago
        "ticks",
        "_overdue",  # what the coordinator's ticks have found
        "name",  # objects that stand for the key beside them
        "_names",
        "_contents",
        "_reference",
        "recent",  # ids that are in no file; `check_history` looks at all of them
        "unwritten",
        "writing",
        "known",
        "quick_numbers",  # only lists need it
    }
)


def state_of(thing: Any) -> Any:
    """Return nested lists of plain values, which are equal for equal states."""
    if isinstance(thing, Counter):  # the order of its items has no meaning
        thing = {(key, count) for key, count in thing.items() if count}
    match thing:
        case None | Enum() | SlotMap() | str() | bytes() | int() | float():
            return thing
        case bytearray() | array():
            return bytes(thing)
        case Mapping():
            items = [(state_of(key), state_of(value)) for key, value in thing.items()]
            return sorted(items) if all(isinstance(number, int) for number in thing) else items
        case AbstractSet():
            return sorted(map(state_of, thing))
        case Sequence():
            return [state_of(each) for each in thing]
        case _:
            return _fields_of(thing)


def _fields_of(thing: Any) -> list[tuple[str, Any]]:
    return [
        (name, state_of(getattr(thing, name)))
        for name in _names(thing)
        if name not in _NOT_MADE_BY_EVENTS
    ]


def _names(thing: Any) -> Sequence[str]:
    if isinstance(thing, Struct):
        return thing.__struct_fields__
    slots = [name for kind in type(thing).__mro__ for name in getattr(kind, "__slots__", ())]
    return [*slots, *sorted(getattr(thing, "__dict__", ()))]
