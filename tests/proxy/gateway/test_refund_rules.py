"""Who may refund a payment that drew on credit, and which legs the refund gains."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Coordination
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import CountedRefund, ForcedRefund, LinkedTransfer, Transaction
from contracts.messages.queries import TransactionRecord, TransferResponse
from contracts.rejections import Rejection
from proxy.gateway.refund_rules import AddedLegs, DrawRefund, Legs, cited
from proxy.requests.transactions import RefundChoice

PAID = {("ann", "shop"): 10, ("shop", "fees"): 1, ("ann@promo", "ann"): 4}
TERMS = {
    "default": CountedRefund("ann", "order", ()),
    "credit": RefundChoice("ann", "order", (), return_credit=True),
    "cash": RefundChoice("ann", "order", (), return_credit=False),
    "forced": ForcedRefund("ann", "order", ()),
}

DECISIONS = """
    terms    transfers               caller may  allowed  added legs       shown
    default  shop>ann                debit,read  yes      recorded_or_new  yes
    default  shop>ann                debit       yes      recorded_or_new  no
    default  shop>ann                read        no       recorded         no
    default  shop>ann                -           no       recorded         no
    credit   shop>ann                debit       yes      recorded_or_new  no
    credit   shop>ann                read        no       recorded         no
    cash     shop>ann                debit,read  yes      recorded         yes
    cash     shop>ann                debit       no       recorded         no
    cash     shop>ann                read        no       recorded         no
    forced   shop>ann                debit       yes      none             no
    forced   shop>ann                read        no       none             no
    default  shop>ann,ann>ann@promo  debit       yes      none             no
    cash     shop>ann,ann>ann@promo  debit       yes      none             no
    cash     shop>ann,ann>ann@promo  read        no       none             no
    default  shop>ann,fees>shop      debit,read  yes      recorded_or_new  yes
    default  shop>ann,bob>ann        debit,read  yes      recorded         yes
    default  ann>shop                debit,read  yes      recorded         yes
"""

REPEATS = """
    recorded transfers               terms    outcome    caller may  repeated legs
    shop>ann,ann>ann@promo           default  completed  debit       ann>ann@promo
    shop>ann,ann>ann@promo           default  rejected   debit       ann>ann@promo
    shop>ann,ann>ann@promo           default  pending    debit       ann>ann@promo
    shop>ann,ann>ann@promo           default  completed  read        ann>ann@promo
    shop>ann,ann>ann@promo           default  rejected   read        -
    shop>ann,ann>ann@promo           default  pending    read        -
    shop>ann,ann>ann@promo           forced   completed  debit       -
    shop>bob,ann>ann@promo           default  completed  debit       -
    shop>ann,ann>bob,ann>ann@promo   default  completed  debit       ann>ann@promo
    shop>ann                         default  completed  debit       -
    -                                default  completed  debit       -
"""
"""The request is `shop>ann`. The last row's id was used by a plain transfer."""


def rows_of(table: str) -> list[str]:
    _header, *rows = table.strip().splitlines()
    return [" ".join(row.split()) for row in rows]


def legs_of(text: str) -> Legs:
    pairs = [] if text == "-" else [each.split(">") for each in text.split(",")]
    return tuple(LinkedTransfer(payer, payee, 1, "USD") for payer, payee in pairs)


def refund_of(terms: str, transfers: str, rights: str) -> DrawRefund:
    return DrawRefund(
        request=Transaction("refund", legs_of(transfers), terms=TERMS[terms]),
        drawn=(LinkedTransfer("ann@promo", "ann", 4, "USD"),),
        may_debit_payer="debit" in rights,
        may_read="read" in rights,
    )


@pytest.mark.parametrize("row", rows_of(DECISIONS))
def test_a_refund_is_decided_by_its_terms_its_transfers_and_its_caller(row: str) -> None:
    terms, transfers, rights, allowed, added, shown = row.split()
    refund = refund_of(terms, transfers, rights)
    assert refund.is_allowed() is (allowed == "yes")
    assert refund.added_legs(PAID if refund.is_allowed() else {}) is AddedLegs[added.upper()]
    assert refund.shows_added_legs() is (shown == "yes")


@pytest.mark.parametrize("row", rows_of(REPEATS))
def test_a_repeat_gets_only_the_legs_to_sources_of_its_own_first_attempt(row: str) -> None:
    transfers, terms, outcome, rights, repeated = row.split()
    legs = legs_of(transfers)
    first = TransferResponse(
        partition=0,
        sequence=1,
        at_ms=0,
        to_account_id="ann",
        amount_minor=1,
        currency="USD",
        rejection=Rejection.REFUND_EXCEEDED if outcome == "rejected" else None,
        balance_minor=0,
        coordination=Coordination.NONE,
        is_finished=outcome != "pending",
        steps=[],
        transaction=TransactionRecord(legs, terms=TERMS[terms].uncited()) if legs else None,
    )
    for choice in ("default", "credit", "cash"):
        assert refund_of(choice, "shop>ann", rights).recorded_legs(first) == legs_of(repeated)


def test_a_command_cites_what_the_original_paid_for_each_of_its_legs() -> None:
    request = refund_of("credit", "shop>ann,bob>shop", "debit").request
    command = cited(request, PAID, legs_of("ann>ann@promo"))
    assert command.transfers == legs_of("shop>ann,bob>shop,ann>ann@promo")
    assert command.terms == CountedRefund(
        "ann", "order", (10, 0, 4), exempt_minor=(9, 0, 0), received_minor=(4, 10, 0)
    )


def test_a_sum_above_the_largest_amount_is_cited_as_that_amount() -> None:
    request = refund_of("forced", "shop>ann", "debit").request
    command = cited(request, {("ann", "shop"): AMOUNT_MINOR_MAX + 1})
    assert command.terms == replace(TERMS["forced"], paid_minor=(AMOUNT_MINOR_MAX,))


@given(
    terms=st.sampled_from(list(TERMS)),
    transfers=st.lists(
        st.sampled_from(["shop>ann", "fees>shop", "ann>ann@promo", "bob>ann"]),
        min_size=1,
        max_size=4,
    ),
    rights=st.sampled_from(["debit,read", "debit", "read", "-"]),
)
def test_credit_becomes_cash_only_if_a_caller_who_may_debit_the_payer_chooses_that(
    terms: str, transfers: list[str], rights: str
) -> None:
    refund = refund_of(terms, ",".join(transfers), rights)
    paid = PAID if refund.is_allowed() else {}
    command = cited(refund.request, paid)
    assert isinstance(command.terms, CountedRefund | ForcedRefund), "writers know no other terms"
    returns_credit = refund.added_legs(paid) is AddedLegs.RECORDED_OR_NEW
    if 0 in command.terms.paid_minor:  # it will be rejected, and its record must name no source
        assert not returns_credit
        return
    assert refund.may_debit_payer
    knowingly_asks_for_cash = terms == "cash" and refund.may_read
    is_chosen = knowingly_asks_for_cash or terms == "forced" or "ann>ann@promo" in transfers
    assert returns_credit is not is_chosen
