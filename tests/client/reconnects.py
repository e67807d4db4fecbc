"""Subscriptions with a `ReconnectPolicy`, which the client's public API does not offer."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from ewallet_client import AsyncSubscription
from ewallet_client._transport import ReconnectPolicy, Transport
from ewallet_client._watched_accounts import WatchedAccounts

DEADLINE_S = 60.0


@asynccontextmanager
async def watching_with(
    policy: ReconnectPolicy, url: str, *account_ids: str, on_loss: Callable[[str], object]
) -> AsyncIterator[AsyncSubscription]:
    """Subscribe as `AsyncWalletClient.subscribe` does."""
    transport = Transport(
        url, timeout_s=30.0, connections=10, key=None, ca_file=None, reconnect_policy=policy
    )
    subscription = AsyncSubscription(transport, WatchedAccounts(account_ids, {}), on_loss)
    try:
        async with asyncio.timeout(DEADLINE_S), subscription:
            yield subscription
    finally:
        await transport.close()
