"""Batches that are long enough for narrow columns, to send during an upgrade."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from ewallet_client import AsyncWalletClient, UnknownOutcomeError
from proxy.gateway.limits import DEFAULT_LIMITS
from tests.e2e.clients.audit import RECORD_S_MAX
from tests.system.bank import RETRY_S

_COUNT: Final = DEFAULT_LIMITS.narrow_transfers_min
_EMPLOYER: Final = "employer"
_WORKERS: Final = [f"worker-{number}" for number in range(8)]
"""Some are in the employer's partition, and some in another."""


async def check_long_batches_work(url: str) -> None:
    """Send the batch, or repeat it, and check that each transfer took effect once."""
    wage = {"from_account_id": "mill", "to_account_id": "miller", "currency": "USD"}
    batch: list[Any] = [
        wage | {"amount": "0.01", "transaction_id": f"wage-{row}"} for row in range(_COUNT)
    ]
    async with AsyncWalletClient(url, timeout_s=RECORD_S_MAX) as client:
        await client.open_account("mill", "USD", "1000.00")
        await client.open_account("miller", "USD")
        outcomes = [each async for each in client.transfer_batch(batch, batch_size=_COUNT)]
        assert {each["status"] for each in outcomes} == {"completed"}
        assert Decimal((await client.account("miller"))["balance"]) == Decimal(_COUNT) / 100


@dataclass
class Payroll:
    """A client that pays wages of a cent in Arrow batches, each with new ids."""

    url: str
    pause_s: float = 15.0
    """Between batches. A roll then meets about ten, but they don't saturate the machine."""
    paid_batches: int = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Pay batches during the block, and finish the current batch at its end."""
        is_over = asyncio.Event()

        async def pay_until_over() -> None:
            while not is_over.is_set():
                await self._pay(client)
                with suppress(TimeoutError):
                    await asyncio.wait_for(is_over.wait(), self.pause_s)

        async with AsyncWalletClient(self.url) as client, asyncio.TaskGroup() as tasks:
            await client.open_account(_EMPLOYER, "USD", "1000000.00")
            for worker in _WORKERS:
                await client.open_account(worker, "USD")
            tasks.create_task(pay_until_over())
            yield
            is_over.set()

    async def check(self) -> None:
        """Send the first and the last batch again, and check that every wage was paid once."""
        assert self.paid_batches
        async with AsyncWalletClient(self.url, timeout_s=RECORD_S_MAX) as client:
            for number in (0, self.paid_batches - 1):
                await _send_until_completed(client, _wages(number))
            total = Decimal(self.paid_batches * _COUNT) / 100
            assert Decimal((await client.account(_EMPLOYER))["balance"]) == -total
            for worker in _WORKERS:
                balance = Decimal((await client.account(worker))["balance"])
                assert balance == total / len(_WORKERS), worker

    async def _pay(self, client: AsyncWalletClient) -> None:
        await _send_until_completed(client, _wages(self.paid_batches))
        self.paid_batches += 1


def _wages(number: int) -> pa.Table:
    return pa.table(
        {
            "transaction_id": [f"wage-{number}-{row}" for row in range(_COUNT)],
            "from_account_id": [_EMPLOYER] * _COUNT,
            "to_account_id": [_WORKERS[row % len(_WORKERS)] for row in range(_COUNT)],
            "amount_minor": [1] * _COUNT,
            "currency": ["USD"] * _COUNT,
        }
    )


async def _send_until_completed(client: AsyncWalletClient, batch: pa.Table) -> None:
    async with asyncio.timeout(RECORD_S_MAX):
        while True:
            with suppress(UnknownOutcomeError):
                statuses = {each["status"] async for each in client.transfer_batch(batch)}
                assert statuses <= {"completed", "pending"}
                if statuses == {"completed"}:
                    return
            await asyncio.sleep(RETRY_S)
