"""A spending limit with a UTC offset, to set at each step of an upgrade."""

import asyncio

import aiohttp

from tests.e2e.clients.audit import RECORD_S_MAX
from tests.system.bank import RETRY_S


async def open_with_offset(url: str, account_id: str, utc_offset: str) -> str:
    """Open an account, or repeat that. Return its limit's offset, or an error's code."""
    limit = {"amount": "5.00", "per": "day", "utc_offset": utc_offset}
    opening = {"currency": "USD", "spending_limit": limit}
    async with aiohttp.ClientSession() as session, asyncio.timeout(RECORD_S_MAX):
        while True:
            async with session.put(f"{url}/wallet/accounts/{account_id}", json=opening) as response:
                body = await response.json(content_type=None)
            if response.status == 201:
                return str(body["spending_limit"].get("utc_offset", "UTC"))
            if response.status < 500 or body.get("code") == "upgrade_not_finalized":
                return str(body["code"])
            await asyncio.sleep(RETRY_S)
