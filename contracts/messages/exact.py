"""The base class of messages that a process acts on: events, commands and steps.

A process must not act on half of a message, for example in a journal that a newer version wrote.
So an unknown field is an error, like an unknown tag or number.
"""

from msgspec import Struct


class Exact(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A struct that decodes only if every field is known."""
