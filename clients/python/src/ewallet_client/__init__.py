"""Python client for the e-wallet's HTTP API.

    with WalletClient("http://127.0.0.1:8080") as wallet:
        wallet.transfer("shop", "alice", "10.50", "USD", "order-4711")

`AsyncWalletClient` has the same methods for asyncio. Results are the API's JSON documents, typed in
`ewallet_client.types`.
"""

from ewallet_client._async_client import AsyncWalletClient
from ewallet_client._attempts import AsyncAttempts, Attempt, Attempts
from ewallet_client._batches import ArrowTable
from ewallet_client._subscription import AsyncSubscription
from ewallet_client._sync_client import Subscription, WalletClient
from ewallet_client._values import NO_LIMIT, NoLimit
from ewallet_client.errors import (
    ConflictError,
    RejectedError,
    UnavailableError,
    UnknownOutcomeError,
    WalletError,
)

__all__ = [
    "NO_LIMIT",
    "ArrowTable",
    "AsyncAttempts",
    "AsyncSubscription",
    "AsyncWalletClient",
    "Attempt",
    "Attempts",
    "ConflictError",
    "NoLimit",
    "RejectedError",
    "Subscription",
    "UnavailableError",
    "UnknownOutcomeError",
    "WalletClient",
    "WalletError",
]
