"""A batch can be as large as the documentation says."""

from io import BytesIO

import aiohttp
import pyarrow as pa
import pytest

from contracts.limits import ARROW_TRANSFERS_MAX
from ewallet_client import AsyncWalletClient
from proxy.http.whole_response import ARROW
from tests.system.bank import PATIENT, STALL_S_MAX
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def test_a_hundred_thousand_transfers_are_made_with_one_request(stack: Stack) -> None:
    """The batch is too large for one message, and for one processing round."""
    count, staff = ARROW_TRANSFERS_MAX, [f"staff-{number}" for number in range(10)]
    table = pa.table(
        {
            "transaction_id": [f"may-{number}-{'x' * 20}" for number in range(count)],
            "from_account_id": pa.array(["payroll"] * count).dictionary_encode(),
            "to_account_id": [staff[number % len(staff)] for number in range(count)],
            "amount_minor": [1] * count,
            "currency": pa.array(["USD"] * count).dictionary_encode(),
        }
    )
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    content = aiohttp.BytesIOPayload(BytesIO(sink.getvalue()), content_type=ARROW)
    async with AsyncWalletClient(stack.start().url, timeout_s=STALL_S_MAX) as client:
        await client.open_account("payroll", "USD", "1000.00")
        for name in staff:
            await client.open_account(name, "USD")
        address = f"{stack.url}/wallet/transfers"
        async with aiohttp.request("POST", address, data=content, headers=PATIENT) as response:
            outcomes = pa.ipc.open_stream(await response.read()).read_all()
        assert outcomes["status"].unique().to_pylist() == ["completed"]
        assert outcomes["transaction_id"].equals(table["transaction_id"])
        assert (await client.account("payroll"))["balance"] == "-1000.00"
        assert (await client.account(staff[-1]))["balance"] == "100.00"
