"""Results: a reader's answers to the commands of a proxy."""

from msgspec import Struct

from contracts.coordination import Coordination
from contracts.rejections import Rejection


class Result(Struct, frozen=True, array_like=True, gc=False):
    """The outcome of one request. The proxy still knows what was asked for."""

    request_number: int
    rejection: Rejection | None
    """Reason for a rejection; None if the command was done."""
    balance_minor: int
    """Posted balance of the payer (or opened account) just after the deciding event."""
    sequence: int
    """Sequence of the deciding event. A repeat names the first one."""
    at_ms: int
    """Time of the deciding event, Unix ms."""
    duplicate: bool
    """Whether an earlier request was the same. A repeated transfer has only the sequence, and
    the proxy asks for the outcome with an `OutcomesQuery`."""
    coordination: Coordination = Coordination.NONE
    """The way that was used; NONE also for a transfer that one partition rejected alone."""
    to_sequence: int = 0
    """Sequence of the event by which a payee in another partition got the amount. 0 if the reader
    does not know it."""


class BatchResult(Struct, frozen=True, array_like=True, omit_defaults=True):
    """The outcomes of one list of transfers."""

    first_number: int
    """Request number of the first transfer."""
    codes: bytes
    """See `lists.Outcomes.final_codes`."""
    replayed: bytes = b""
    """See `lists.Outcomes.replayed`."""


def duplicate_transfer(request_number: int, sequence: int) -> Result:
    """Return the result of a repeated transfer: the sequence of its first outcome."""
    return Result(request_number, None, 0, sequence, 0, duplicate=True)
