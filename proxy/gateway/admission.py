"""Commands that the writers can't take for now, by their own status.

The proxy rejects such a command before it is sent, so its transaction id stays free.
"""

from collections.abc import Sequence

from contracts.messages.status import WriterStatus
from contracts.partitions import COORDINATOR
from proxy.gateway.held import Route


class Admission:
    """The destinations that the writers rejected in a status."""

    def __init__(self, writers: Sequence[WriterStatus] = (), *, is_full: bool = False) -> None:
        """`is_full` says that a writer or reader has hardly any memory left."""
        self._is_full = is_full
        able = {partition for writer in writers for partition in writer.standing_by}
        able |= {led.partition for writer in writers for led in writer.partitions}
        if any(writer.coordinators for writer in writers):
            able.add(COORDINATOR)
        self._rejected = {partition for writer in writers for partition in writer.rejected} - able
        self._full = {
            (led.partition, *lane)
            for writer in writers
            for led in writer.partitions
            for lane in led.full
        }

    def __bool__(self) -> bool:
        """Return whether any command is rejected."""
        return bool(self._rejected or self._full or self._is_full)

    def reason(self, needed: Route, *, is_opening: bool = False) -> str | None:
        """Return a sentence for the client if a command is rejected, else None.

        `is_opening` says that it opens an account.
        """
        payer, payee, is_coordinated = needed
        for partition in (payer, payee):
            if partition in self._rejected:
                return (
                    f"Partition {partition} is out of service until an operator has repaired it."
                    " Nothing was sent. Accounts in other partitions still work."
                )
        if is_opening and self._is_full:
            return (
                "The wallet has no memory for more accounts. Nothing was sent. An operator must"
                " give its writers and readers more memory."
            )
        if is_coordinated and COORDINATOR in self._rejected:
            return (
                "The coordinator is out of service until an operator has repaired it. Nothing was"
                " sent. Send the transfer with Wallet-Coordination: choreography."
            )
        if needed in self._full:
            return (
                f"Too many transfers from partition {payer} to partition {payee} are unfinished."
                " Nothing was sent. Try again later."
            )
        return None
