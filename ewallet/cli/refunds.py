"""What `--refund-of` adds to a refund, so that credit returns to the accounts that paid it."""

from typing import Any

from ewallet_client import AsyncWalletClient, RejectedError, UnavailableError, UnknownOutcomeError
from ewallet_client._refunds import original_not_found, source_ids_of, source_legs
from ewallet_client.types import LegRequest, RefundOf


async def legs_to_sources(
    client: AsyncWalletClient, legs: list[LegRequest], transaction_id: str, refund_of: RefundOf
) -> list[LegRequest]:
    """Return the transfers to add to a refund; none if the user has given one to a source."""
    try:
        original = await _original(client, refund_of)
        if original is None:
            return []
        source_ids = source_ids_of(original)
        if any(leg["to_account_id"] in source_ids for leg in legs):
            return []
        recorded = await _record(client, legs[0]["from_account_id"], transaction_id)
        return source_legs(legs, original, recorded)
    except UnavailableError as error:
        # This run has sent nothing, but it may repeat one that has.
        advice = f"Run the command again with --transaction-id {transaction_id}."
        raise UnknownOutcomeError(f"{error}. {advice}") from error


async def _original(client: AsyncWalletClient, refund_of: RefundOf) -> Any:
    """Return the record of the refunded payment, or None if the key can't read it."""
    try:
        return await client.recorded_transfer(**refund_of)
    except RejectedError as error:
        if error.code == "transfer_not_found":
            raise original_not_found(refund_of["transaction_id"]) from error
        if error.code not in {"insufficient_scope", "transfer_not_visible"}:
            raise
        return None  # if credit paid, the wallet rejects this key's refund in cash


async def _record(client: AsyncWalletClient, payer: str, transaction_id: str) -> Any:
    """Return the refund's own record, or None if the key finds none."""
    try:
        return await client.recorded_transfer(payer, transaction_id)
    except RejectedError as error:
        if error.code not in {"transfer_not_found", "transfer_not_visible"}:
            raise
        return None
