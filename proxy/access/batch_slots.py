"""Limits the batches that a proxy process has in memory, and reserves some slots for backends.

A batch takes its slot before its body is read, so a caller who sends slowly can keep a slot for a
minute, and then begin again. No timeout can prevent that, because an honest upload may be as slow.
So customers, who only need to sign up, can never hold all slots, however many they are.
"""

import asyncio
from typing import Final

from contracts.limits import ELECTION_MS_MAX, WAIT_MS_DEFAULT
from proxy.access.quota import HandoffSemaphore
from proxy.problems import OVERLOADED, Problem

WAIT_S_MAX: Final = 20
"""How long a batch waits for a slot. This outlasts a failover, which may hold up all slots."""

assert max(ELECTION_MS_MAX, WAIT_MS_DEFAULT) < WAIT_S_MAX * 1_000

_RESERVED_SHARE: Final = 1 / 4
"""The share of the slots that customers can't take. At least one slot is reserved."""

BUSY: Final = (
    f"The batch waited for {WAIT_S_MAX} s while this server was busy with other batches, and"
    " nothing was done. Retry in a few seconds."
)


class BatchSlots:
    """The slots for one kind of batch, which are given out in order of arrival."""

    def __init__(self, count: int) -> None:
        reserved = max(1, int(count * _RESERVED_SHARE))
        assert count > reserved, "customers need a slot too"
        self._all = HandoffSemaphore(count)
        self._for_customers = HandoffSemaphore(count - reserved)

    async def acquire(self, *, is_customer: bool) -> None:
        """Take a slot. Raise Problem if none becomes free in time."""
        if not is_customer and not self._all.locked():  # the usual case needs no timer
            await self._all.acquire()
            return
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                if is_customer:
                    await self._acquire_for_customer()
                else:
                    await self._all.acquire()
        except TimeoutError:
            raise Problem(OVERLOADED, BUSY) from None

    async def _acquire_for_customer(self) -> None:
        await self._for_customers.acquire()
        try:
            await self._all.acquire()
        except asyncio.CancelledError:
            self._for_customers.release()
            raise

    def release(self, *, is_customer: bool) -> None:
        """Return a slot."""
        self._all.release()
        if is_customer:
            self._for_customers.release()
