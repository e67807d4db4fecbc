"""The account layer: its vectorised check against the scalar ones, and its own bookkeeping."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.limits import AMOUNT_MINOR_MAX as MAX
from contracts.messages.commands import AccountStatus, Limits, Period, SpendingLimit
from contracts.messages.events import AccountChanged, AccountOpened
from contracts.postings import Posting
from contracts.slot_map import SlotMap
from tests.writer.transactions.market import Market
from writer.core.accounts.layer import AccountLayer
from writer.core.accounts.ownership import NO_OWNER_LIMITS
from writer.core.accounts.reservations import ReservationKind
from writer.core.accounts.shortfalls import Debit

amounts = st.integers(0, 3) | st.integers(MAX - 3, MAX)
spending_limits = st.builds(SpendingLimit, amounts, st.just(Period.DAY))
limits = st.builds(Limits, st.none() | amounts, st.none() | spending_limits)


@st.composite
def layers(draw: st.DrawFn) -> AccountLayer:
    """Return a layer with the account "a" in any valid state, mostly near a limit."""
    layer, limit_minor = AccountLayer(0, SlotMap(1), NO_OWNER_LIMITS), draw(amounts)
    layer.accounts.open(AccountOpened("a", "USD", limit_minor), 1, 0)
    layer.reservations.add_accounts()
    posted = max(draw(amounts) - draw(amounts), -limit_minor)
    held, incoming = min(draw(amounts), posted + limit_minor), min(draw(amounts), MAX - posted)
    layer.accounts.post((Posting("a", "USD", posted, held, incoming),))
    status = draw(st.sampled_from([AccountStatus.OPEN, *AccountStatus]))
    layer.accounts.change(AccountChanged("a", "", limit_minor, status, draw(limits)), 2)
    if vote := draw(
        st.sampled_from([None, None, ReservationKind.DEBIT_VOTE, ReservationKind.CREDIT_VOTE])
    ):
        layer.reservations.add(vote, 0, 1, ("a", "vote"), 3)
    return layer


@given(layers(), amounts, amounts, st.sampled_from(["USD", "USD", "EUR"]), st.booleans())
def test_an_account_is_certainly_fine_exactly_if_it_passes_the_scalar_checks(
    layer: AccountLayer,
    paid: int,
    received: int,
    currency: str,
    may_send: bool,  # noqa: FBT001  # drawn
) -> None:
    checks, numbers = layer.checks, np.zeros(1, np.int64)
    (is_fine,) = checks.certainly_fine(
        numbers, currency, np.array([paid]), np.array([received]), may_send=may_send
    )
    debit = checks.debit(
        Debit("a", currency, paid, paid, "t"), ReservationKind.POSTED_DEBIT if may_send else None
    )
    assert is_fine == (debit is None and checks.credit("a", currency, received) is None)


def test_a_batch_may_name_no_known_account_in_a_partition_that_has_limits() -> None:
    layer, none = AccountLayer(0, SlotMap(1), NO_OWNER_LIMITS), np.zeros(0, np.int64)
    layer.accounts.open(AccountOpened("a", "USD", 0, "", Limits(max_balance_minor=5)), 1, 0)
    assert layer.checks.certainly_fine(none, "USD", none, none, may_send=False).tolist() == []


@pytest.mark.parametrize(("held", "incoming"), [(1, 0), (0, 1)])
def test_an_amount_that_is_set_aside_without_a_reservation_stops_the_partition(
    held: int, incoming: int
) -> None:
    market = Market(4)
    market.run(market.hold(10))
    market.command(market.transfer("ann bob 1"), market.transaction("ann bob 1, amy ann 1", "t2"))
    partition = market.partitions()[1]
    partition.check()
    partition.accounts.post((Posting(market.ids["ann"], "USD", 0, held, incoming),))
    with pytest.raises(AssertionError, match="has a reservation"):
        partition.check()
