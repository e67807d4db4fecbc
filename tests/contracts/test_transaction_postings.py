"""What the events of transactions and holds post, without any state."""

import pytest

from contracts.coordination import Sides
from contracts.messages.commands import LinkedTransfer
from contracts.messages.events import (
    Capture,
    HoldEvent,
    HoldExpired,
    HoldPlaced,
    HoldRejected,
    HoldVoided,
    Reservation,
    SharePosted,
    ShareReleased,
    ShareReserved,
    TransactionBegun,
    TransactionCompleted,
    TransactionEvent,
    TransactionFinished,
    TransactionRejected,
)
from contracts.postings import (
    IN_TRANSIT,
    Posting,
    TransactionEntry,
    transaction_entries,
    transaction_postings,
)
from contracts.rejections import Rejection

SALE = (LinkedTransfer("ann", "shop", 10, "USD", "book"), LinkedTransfer("shop", "fees", 1, "USD"))
ANN, SHOP = Reservation("ann", "USD", 10, 0), Reservation("shop", "USD", 0, 10)
WHY = Rejection.INSUFFICIENT_FUNDS


@pytest.mark.parametrize(
    ("event", "rows"),
    [
        (
            TransactionCompleted("t", SALE, Capture("h", 25, 10)),
            [("ann", 0, -25), ("shop", 10), ("fees", 1), ("ann", -10), ("shop", -1)],
        ),
        (TransactionBegun("t", SALE, "", None, Sides.DEBITS, ("ann",), (ANN,)), [("ann", 0, 10)]),
        (ShareReserved("ann", "t", Sides.BOTH, ("shop",), (SHOP,)), [("shop", 0, 0, 10)]),
        (SharePosted("t", SALE, (ANN,)), [("ann", 0, -10), ("ann", -10), (IN_TRANSIT, 10)]),
        (
            SharePosted("t", SALE, (SHOP,)),
            [("shop", 0, 0, -10), ("shop", 10), ("shop", -1), (IN_TRANSIT, -10), (IN_TRANSIT, 1)],
        ),
        (
            ShareReleased("t", SALE, WHY, 1, (), (ANN, SHOP)),
            [("ann", 0, -10), ("shop", 0, 0, -10)],
        ),
        (TransactionRejected("t", SALE, "", WHY, 0, ("ann",)), []),
        (TransactionFinished("ann", "t", None, None, ((1, 7),)), []),
        (HoldPlaced("ann", "h", 25, "USD", 0), [("ann", 0, 25)]),
        (HoldVoided("ann", "h", 25, "USD"), [("ann", 0, -25)]),
        (HoldExpired("ann", "h", 25, "USD"), [("ann", 0, -25)]),
        (HoldRejected("ann", "h", 25, 0, WHY), []),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_event_releases_then_credits_then_debits(
    event: TransactionEvent | HoldEvent, rows: list[tuple[str | None, *tuple[int, ...]]]
) -> None:
    """A row is an account with its Δposted, Δheld and Δincoming."""
    expected = tuple(Posting(account_id, "USD", *changes) for account_id, *changes in rows)
    assert transaction_postings(event) == expected


def test_a_share_has_entries_only_for_its_own_accounts() -> None:
    assert transaction_entries(SharePosted("t", SALE, (SHOP,))) == [
        TransactionEntry("shop", "ann", 10, "USD", "book", "t", 0),
        TransactionEntry("shop", "fees", -1, "USD", "", "t", 1),
    ]
