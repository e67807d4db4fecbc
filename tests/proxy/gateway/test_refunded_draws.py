"""Only a caller who may debit its first payer can refund a payment that drew on a source."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from contracts.messages.commands import (
    Caller,
    CountedRefund,
    Draw,
    ForcedRefund,
    LinkedTransfer,
    OpenAccount,
    Refund,
    Transaction,
)
from contracts.messages.queries import AccountQuery, Query, Response
from contracts.rejections import Rejection
from proxy.gateway.gateway import Gateway
from proxy.gateway.refunds import Refunds
from proxy.problems import UNAVAILABLE, Problem
from tests.proxy.http.shop import ANN, FEES, SHOP
from tests.proxy.world import Services, result_of, submit

pytestmark = pytest.mark.virtual_time

PROMO = f"{ANN}@promo"
SELLER = Caller("seller", may_debit_any=False)
APP = Caller("app", may_debit_any=False)
PLATFORM = Caller("platform", may_debit_any=True)


@pytest.fixture(params=[1, 4], ids=["one partition", "four partitions"])
async def gateway(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Gateway]:
    """Credit has paid the order `drawn`. It was used up before the order `cash`."""
    world = Services(tmp_path, request.param)
    async with world.gateway() as gateway, world.reader(), world.writer():
        owners = {ANN: APP.name, FEES: APP.name, SHOP: SELLER.name, PROMO: "grants"}
        for account_id, owner in owners.items():
            await submit(gateway, OpenAccount(account_id, "USD", 100, owner))
        paid = tuple(LinkedTransfer(ANN, payee, 50, "USD") for payee in (SHOP, FEES))
        for name in ("drawn", "cash"):
            await submit(gateway, Transaction(name, paid, terms=Draw((PROMO,))))
        yield gateway


def refund(caller: Caller | None, payer: str, terms: Refund, name: str = "refund") -> Transaction:
    return Transaction(name, (LinkedTransfer(payer, ANN, 1, "USD"),), caller=caller, terms=terms)


@pytest.mark.parametrize("kind", [CountedRefund, ForcedRefund])
async def test_a_seller_cannot_turn_credit_into_cash(gateway: Gateway, kind: type[Refund]) -> None:
    table = [
        (SELLER, SHOP, "drawn", Rejection.ORIGINAL_NOT_FOUND),
        (SELLER, SHOP, "missing", Rejection.ORIGINAL_NOT_FOUND),
        (SELLER, SHOP, "cash", None),
        (APP, FEES, "drawn", None),
        (PLATFORM, SHOP, "drawn", None),
        (None, SHOP, "drawn", None),
    ]
    for row, (caller, payer, order, expected) in enumerate(table):
        result = await result_of(
            gateway, refund(caller, payer, kind(ANN, order, ()), f"r{row}"), wait_ms=5_000
        )
        assert result is not None
        assert result.rejection is expected, table[row]


async def test_a_sellers_refund_that_release_2_2_allowed_is_replayed(gateway: Gateway) -> None:
    request = refund(SELLER, SHOP, CountedRefund(ANN, "drawn", ()))
    cited = CountedRefund(ANN, "drawn", (50,), exempt_minor=(50,), received_minor=(100,))
    first = await result_of(gateway, replace(request, terms=cited), wait_ms=5_000)
    again = await result_of(gateway, request, wait_ms=5_000)
    assert first is not None
    assert again is not None
    assert (again.rejection, again.sequence) == (None, first.sequence)


async def test_a_failed_lookup_of_the_owner_rejects_nothing(gateway: Gateway) -> None:
    async def losing_account_queries(partition: int, query: Query) -> Response:
        if isinstance(query, AccountQuery):
            raise Problem(UNAVAILABLE)
        return await gateway.query_partition(partition, query)

    refunds = Refunds(losing_account_queries, gateway.slots)
    drawn = CountedRefund(ANN, "drawn", ())
    with pytest.raises(Problem, match="not sent") as raised:
        await refunds.cite(refund(APP, FEES, drawn), drawn, until_s=0)
    assert raised.value.kind is UNAVAILABLE

    # These refunds don't need the lookup.
    for caller, terms in ((PLATFORM, drawn), (SELLER, CountedRefund(ANN, "cash", ()))):
        cited = await refunds.cite(refund(caller, SHOP, terms), terms, until_s=0)
        assert isinstance(cited.terms, Refund)
        assert cited.terms.paid_minor == (50,)
