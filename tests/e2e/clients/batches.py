"""A batch that is long enough for narrow columns, to send at each step of an upgrade."""

from decimal import Decimal
from typing import Any, Final

from ewallet_client import AsyncWalletClient
from proxy.gateway.limits import DEFAULT_LIMITS
from tests.e2e.clients.audit import RECORD_S_MAX

_COUNT: Final = DEFAULT_LIMITS.narrow_transfers_min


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
