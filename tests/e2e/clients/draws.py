"""A draw, its refunds and a long transaction, to make and repeat at each step of an upgrade."""

import asyncio
from typing import Any, Final

import aiohttp

from tests.e2e.clients.audit import RECORD_S_MAX
from tests.system.bank import RETRY_S

_Request = tuple[str, str, dict[str, Any]]
"""A method, a path below /wallet, and a body."""

_PRICE: Final = {"from_account_id": "buyer", "to_account_id": "store", "currency": "USD"}
_OPEN_CREDIT: Final[_Request] = (
    "PUT",
    "accounts/buyer@credit",
    {"currency": "USD", "overdraft_limit": "4.00"},
)
_ORDER: Final = {"transaction_id": "order", "transfers": [_PRICE | {"amount": "10.00"}]}
_DRAW: Final[_Request] = "POST", "transactions", _ORDER | {"draw_from": ["buyer@credit"]}
_LONG: Final[_Request] = (
    "POST",
    "transactions",
    {"transaction_id": "long", "transfers": [_PRICE | {"amount": "0.01"}] * 64},
)


async def check_draws_work(url: str) -> None:
    """Make the requests, or repeat them, and check that each took effect once."""
    buyer: _Request = "PUT", "accounts/buyer", {"currency": "USD", "overdraft_limit": "20.00"}
    store: _Request = "PUT", "accounts/store", {"currency": "USD"}
    async with aiohttp.ClientSession() as session:
        for request in (buyer, store, _OPEN_CREDIT, _DRAW, _LONG):
            status, body = await _send(session, url, request)
            assert status == 201, body
        assert body["balance"] == "-6.64"
        _, repeated = await _send(session, url, ("POST", "transactions", _ORDER))
        assert repeated["drawn"] == [{"account_id": "buyer@credit", "amount": "4.00"}]


async def refund_draw(url: str, name: str, **fields: bool) -> str:
    """Refund 0.50 of the draw, or repeat that. Return `credit`, `cash` or an error's code."""
    back = {"from_account_id": "store", "to_account_id": "buyer", "currency": "USD"}
    refund = {
        "transaction_id": name,
        "transfers": [back | {"amount": "0.50"}],
        "refund_of": {"from_account_id": "buyer", "transaction_id": "order"},
        **fields,
    }
    async with aiohttp.ClientSession() as session:
        status, body = await _send(session, url, ("POST", "transactions", refund))
    if status != 201:
        return str(body["code"])
    return "credit" if body["transfers"][-1]["to_account_id"] == "buyer@credit" else "cash"


async def _send(
    session: aiohttp.ClientSession, url: str, request: _Request
) -> tuple[int, dict[str, Any]]:
    """Send a request until its response is neither pending nor retryable."""
    method, path, sent = request
    async with asyncio.timeout(RECORD_S_MAX):
        while True:
            async with session.request(method, f"{url}/wallet/{path}", json=sent) as response:
                body = await response.json(content_type=None)
            is_retryable = response.status >= 500
            if not is_retryable:
                return response.status, body
            await asyncio.sleep(RETRY_S)
