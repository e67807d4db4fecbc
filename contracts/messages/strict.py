"""The base class of messages that a process acts on: events, commands and steps.

A process must not act on a message it only partly understands, such as one in a journal written by
a newer version. An unknown field is therefore an error, like an unknown tag or enum value.
"""

from msgspec import Struct


class StrictStruct(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A struct that decodes only if every field is known."""
