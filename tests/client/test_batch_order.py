"""The client keeps the order of transfers that it splits into several requests."""

from typing import Any

import pyarrow as pa
import pytest

from ewallet_client import AsyncWalletClient
from tests.proxy.conftest import run_wallet

pytestmark = pytest.mark.server


def line(number: int, payer: str, payee: str) -> dict[str, Any]:
    accounts = {"from_account_id": payer, "to_account_id": payee}
    return {"transaction_id": f"t{number}", **accounts, "currency": "USD"}


async def test_a_later_request_does_not_overtake_a_pending_transfer_that_it_depends_on() -> None:
    """The account a is in partition 1, which has no leader. Each table is a request."""
    async with run_wallet(2, absent=[1]) as served:
        for account_id, overdraft in {"b": "0", "c": "0", "f": "9.00", "g": "0"}.items():
            await served.open(account_id, overdraft=overdraft)
        first, *later = (line(n, *pair) for n, pair in enumerate(["ab", "bc", "fg", "cg", "fb"]))
        transfers = [pa.Table.from_pylist([first | {"amount_minor": 100}])]
        transfers += [each | {"amount": "1.00"} for each in later]
        async with AsyncWalletClient(served.url, timeout_s=2) as client:
            statuses = [each["status"] async for each in client.transfer_batch(transfers)]
    assert statuses == ["pending", "pending", "completed", "pending", "pending"]
