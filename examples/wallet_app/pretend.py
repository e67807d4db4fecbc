"""Stands in for a card processor or a bank. Replace it with your provider's API."""

import sqlite3
import time
from typing import Literal

Behaviour = Literal["accept", "reject", "go-silent"]
"""What the customer's button tells the provider to do. A silent one has moved the money."""

SILENCE_S = 10


class PretendProvider:
    """Like a real provider, it has its own records, and executes each id only once."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db
        db.execute("CREATE TABLE IF NOT EXISTS orders (id PRIMARY KEY, amount, state, responds_at)")

    async def execute(self, order_id: str, amount: str, behaviour: Behaviour) -> bool:
        """Charge a card, or pay into a bank account. A repeat returns the first outcome.

        Return False only if the money has not moved, and never will. Raise TimeoutError if the
        outcome is unknown.
        """
        state = "rejected" if behaviour == "reject" else "paid"
        responds_at = time.time() + SILENCE_S if behaviour == "go-silent" else 0
        row = (order_id, amount, state, responds_at)
        self.db.execute("INSERT OR IGNORE INTO orders VALUES (?, ?, ?, ?)", row)
        order = self.db.execute("SELECT * FROM orders WHERE id = ?", [order_id]).fetchone()
        if time.time() < order["responds_at"]:
            raise TimeoutError("the provider did not respond")
        return bool(order["state"] != "rejected")

    async def reverse(self, order_id: str) -> None:
        """Return a charge to its card. A repeat does nothing."""
        self.db.execute("UPDATE orders SET state = 'reversed' WHERE id = ?", [order_id])
