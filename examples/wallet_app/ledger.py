"""The app's writes to the wallet. Each is recorded here too, because a restore can lose it."""

import json
import logging
import sqlite3
from dataclasses import dataclass
from typing import Any

from ewallet_client import AsyncWalletClient, ConflictError, RejectedError
from ewallet_client.types import RefundOf

from .errors import DeclinedError, StuckError

log = logging.getLogger(__name__)

CURRENCY = "USD"  # any code of ISO 4217
RESTORED = "restored-"  # a person books a declined repeat under its id with this prefix


@dataclass
class Ledger:
    """Opens accounts and makes transfers, and repeats them after a restore."""

    db: sqlite3.Connection
    wallet: AsyncWalletClient

    async def open_account(self, account_id: str, **settings: Any) -> None:
        """Open an account, unless it exists. A repeat needs the original settings, so keep them."""
        await self.wallet.open_account(account_id, CURRENCY, **settings)
        row = (account_id, json.dumps(settings))
        self.db.execute("INSERT OR IGNORE INTO openings VALUES (?, ?)", row)

    async def move(
        self, payer: str, payee: str, amount: str, transaction_id: str, refund_of: str | None = None
    ) -> None:
        """Make a transfer. Raise DeclinedError only if this id has paid nothing, and never will."""
        known = self.db.execute("SELECT * FROM transfers WHERE id = ?", [transaction_id]).fetchone()
        if known and known["rejection"]:  # a restored wallet may have forgotten it, and would pay
            if not known["completed_at"]:
                raise DeclinedError(known["rejection"])
            if await self.is_booked(payer, RESTORED + transaction_id):
                return
            raise StuckError(known["rejection"])

        insert = "INSERT OR IGNORE INTO transfers VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        row = (transaction_id, payer, payee, amount, refund_of)
        original = None
        if refund_of:
            original = RefundOf(from_account_id=payee, transaction_id=self.id_in_wallet(refund_of))
        try:
            paid = await self.wallet.transfer(
                payer, payee, amount, CURRENCY, transaction_id, refund_of=original
            )
        except RejectedError as error:
            if error.code == "invalid_request":
                raise StuckError(str(error)) from error
            if not error.is_decided:
                raise  # a revoked key, for example, says nothing about an earlier attempt
            if known:  # it had completed before a restore
                raise StuckError(error.code) from error
            self.db.execute(insert, [*row, None, None, error.code])
            raise DeclinedError(error.code) from error
        self.db.execute(insert, [*row, paid["completed_at"], paid["sequence"], None])

    def id_in_wallet(self, transaction_id: str) -> str:
        """Return the id under which a transfer is booked. A declined repeat has changed it."""
        query = "SELECT completed_at, rejection FROM transfers WHERE id = ?"
        known = self.db.execute(query, [transaction_id]).fetchone()
        if known and known["completed_at"] and known["rejection"]:
            return RESTORED + transaction_id
        return transaction_id

    async def is_booked(self, payer: str, transaction_id: str) -> bool:
        """Return whether a transfer has completed. A restore can lose a manual booking too."""
        try:
            transfer = await self.wallet.recorded_transfer(payer, transaction_id)
        except RejectedError as error:
            if error.code == "transfer_not_found":
                return False
            raise
        return transfer["status"] == "completed"

    async def repeat_writes(self) -> None:
        """Repeat the successful writes in their order. The wallet executes only those it lacks."""
        for account_id, settings in self.db.execute("SELECT * FROM openings").fetchall():
            await self.open_account(account_id, **json.loads(settings))
        query = """
            SELECT payer, payee, amount, id, refund_of FROM transfers
            WHERE completed_at IS NOT NULL ORDER BY completed_at, sequence
        """
        for transfer in self.db.execute(query).fetchall():
            try:
                await self.move(*transfer)
            except (ConflictError, StuckError) as error:
                self.leave_to_review(transfer, str(error))

    def leave_to_review(self, transfer: sqlite3.Row, reason: str) -> None:
        """Hand a payment whose repeat was declined to a person, and stop repeating it."""
        payer, payee, amount, transaction_id, refund_of = transfer
        payment_id = payment_id_of(transaction_id)
        advice = f"Book {amount} from {payer} to {payee} as {RESTORED}{transaction_id}"
        if refund_of:
            advice += f", a refund of {self.id_in_wallet(refund_of)}"
        log.error("Payment %s needs a person (%s). %s.", payment_id, reason, advice)
        update = "UPDATE payments SET state = 'review', reason = ? WHERE id = ?"
        self.db.execute(update, [reason, payment_id])
        # Without its first transfer, a withdrawal's outcome would take other customers' money.
        update = "UPDATE transfers SET rejection = ? WHERE id IN (?, ?)"
        self.db.execute(update, [reason, transaction_id, f"{payment_id}:outcome"])


def payment_id_of(transaction_id: str) -> str:
    """Return the id of the payment to which one of the wallet's transfers belongs."""
    return transaction_id.removeprefix(RESTORED).removesuffix(":outcome")
