"""Random ids. Code that the simulation runs takes an `IdSource`, so that a seed repeats exactly."""

import secrets
from collections.abc import Callable
from typing import Annotated

from msgspec import Meta

RandomId = Annotated[str, Meta(pattern=r"^[0-9a-f]{16}\Z")]
"""Safe to use in the name of an object or subject."""

IdSource = Callable[[], RandomId]


def random_id() -> RandomId:
    """Return an id that no other process will choose."""
    return secrets.token_hex(8)
