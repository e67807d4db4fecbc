"""No unknown outcome passes for a success, and only the ledger's decision for a rejection."""

import json
from typing import Any, Final

import pytest

from proxy.gateway.gateway import WAIT_MS_MIN
from tests.proxy.conftest import HttpWallet, run_wallet
from tests.proxy.http.shop import ANN, SHOP, SLOTS, call, leg

pytestmark = pytest.mark.server

LEG: Final = leg("ann", "bob", "1.00")
TRANSFER: Final = {"transaction_id": "t", **LEG}
TRANSACTION: Final = {"transaction_id": "t", "transfers": [LEG, LEG]}
WRITES: Final[dict[tuple[str, str], Any]] = {
    ("POST", "/wallet/transfer"): TRANSFER,
    ("POST", "/wallet/transactions"): TRANSACTION,
    ("PUT", "/wallet/accounts/{account_id}"): {"currency": "USD"},
    ("PATCH", "/wallet/accounts/{account_id}"): {"status": "frozen"},
    ("PUT", "/wallet/accounts/{account_id}/holds/{hold_id}"): {"amount": "1.00"},
    ("DELETE", "/wallet/accounts/{account_id}/holds/{hold_id}"): None,
    ("PUT", "/wallet/assets/{code}"): {"decimals": 0},
}


@pytest.mark.parametrize(("method", "template"), WRITES)
async def test_a_pending_write_gets_202_only_if_it_prefers_a_wait(
    wallet: HttpWallet, method: str, template: str
) -> None:
    wallet.app.wait_ms = 1
    wallet.gateway.pause()
    path = template.format(account_id="ann", hold_id="h", code="PTS")
    body = WRITES[method, template]
    accepted = await call(wallet, method, path, body, Prefer="server-timing, wait=0")
    assert accepted.status == 202

    for headers in ({}, {"Prefer": "server-timing"}, {"Prefer": "wait=soon"}):
        unknown = await call(wallet, method, path, body, **headers)
        assert unknown.error == (504, "outcome_unknown", None)
        assert unknown.headers["Content-Type"] == "application/problem+json"
        assert unknown.headers["Location"] == accepted.headers["Location"]
        assert unknown.body["final_at"] == accepted.body["final_at"]
        assert "decided" not in unknown.body
        advice = "Read the account" if method == "PATCH" else "Retry with the same id"
        assert advice in unknown.body["detail"]


@pytest.mark.parametrize("status", ["202", "504"])
async def test_the_reference_has_both_statuses_for_exactly_these_writes(
    wallet: HttpWallet, status: str
) -> None:
    paths = (await call(wallet, "GET", "/openapi.json")).body["paths"]
    assert WRITES.keys() == {
        (method.upper(), path)
        for path, operations in paths.items()
        for method, operation in operations.items()
        if "Location" in operation["responses"].get(status, {}).get("headers", {})
    }


async def test_a_pending_line_has_its_own_outcome_and_counts_as_pending() -> None:
    transfer = {"transaction_id": "t", **leg(ANN, SHOP, "1.00")}
    async with run_wallet(4, absent=[SLOTS.partition_of(ANN)], wait_ms=WAIT_MS_MIN) as wallet:
        async with wallet.client.post(
            "/wallet/transfer/coalesced",
            data=json.dumps(transfer),
            headers={"Content-Type": "application/x-ndjson"},
        ) as response:
            line = json.loads(await response.read())
        assert (line["status"], line["body"]["code"]) == (504, "outcome_unknown")
        assert line["headers"]["Location"].endswith(f"?final_at={line['body']['final_at']}")
        assert (wallet.gateway.metrics.pending, wallet.gateway.metrics.failed) == (1, 0)

        batch = await call(wallet, "POST", "/wallet/transfers", [transfer])
        assert (batch.status, batch.body) == (200, [{"transaction_id": "t", "status": "pending"}])
