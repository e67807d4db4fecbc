"""Counts how long a begun transaction waits for funds or its turn, so that its driver can abort it.

A partition that can't reserve a share yet responds that the share *waits*. The driver counts its
ticks from that response until the share is reserved or the request is resent, and adds them up over
all rounds. Only another such response then aborts the transaction:

    request ─▶ waits ··· resend ─▶ waits ······· resend ─▶ no leader ─▶ waits ··· resend ─▶ waits
                   counted             counted          not counted         counted         abort

So a partition that is slow or has no leader never times a transaction out. None of this is
journaled: a new driver counts from 0.
"""

from msgspec import Struct

from contracts.limits import SHARE_RESEND_TICKS_MAX, TRANSACTION_WAIT_TICKS_MAX
from writer.core.resends import count_tick


class Timer(Struct):
    """The resends and the timeout of one transaction."""

    ticks: int = 0
    """Ticks since the latest requests were first sent."""
    waited_ticks: int = 0
    """Ticks during which a share was known to wait, summed over all rounds."""
    is_waiting: bool = False
    """Whether a share was reported to wait since its request was last due."""

    @property
    def is_expired(self) -> bool:
        """Whether the transaction is aborted if a share still waits."""
        return self.waited_ticks >= TRANSACTION_WAIT_TICKS_MAX

    def next_requests(self) -> None:
        """Note that the transaction has moved on to another round, or to its decision."""
        self.ticks = 0
        self.is_waiting = False

    def tick(self) -> bool:
        """Count a tick, and return whether the latest requests are to be resent."""
        is_due = count_tick(self, SHARE_RESEND_TICKS_MAX)
        if self.is_waiting:
            self.waited_ticks += 1
            if self.is_expired:
                is_due = True  # only a response can abort the transaction, so ask for one now
        if is_due:
            self.is_waiting = False
        return is_due
