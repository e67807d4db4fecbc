"""Bad transactions and holds get errors that name the field and the leg."""

import json
from contextlib import suppress
from datetime import datetime
from typing import Any

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.coordination import Coordination
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    ID_LENGTH_MAX,
    REFERENCE_LENGTH_MAX,
    TRANSACTION_BYTES_MAX,
    TRANSACTION_TRANSFERS_MAX,
)
from contracts.messages.commands import (
    Command,
    CountedForce,
    Draw,
    LinkedTransfer,
    PlaceHold,
    Transaction,
    Transfer,
    UpTo,
)
from contracts.messages.frames import COMMAND_FRAME, CommandFrame
from proxy.problems import Problem
from proxy.requests.transactions import parse_hold, parse_single_transfer, parse_transaction
from tests.support.strategies import examples

LEG = {"from_account_id": "a", "to_account_id": "b", "amount": "1.50", "currency": "USD"}
ORIGINAL: dict[str, Any] = {"from_account_id": "b", "transaction_id": "t0"}
LINKED = LinkedTransfer("a", "b", 150, "USD")


def transaction(*legs: Any, **other: Any) -> Transaction:
    body = orjson.dumps({"transaction_id": "t1", "transfers": legs} | other)
    return parse_transaction(body, None)


def transfer(**other: Any) -> Transfer | Transaction:
    body = orjson.dumps({**LEG, "transaction_id": "t1", **other})
    return parse_single_transfer(body, Coordination.TCC, None)


def hold(**body: Any) -> PlaceHold:
    command = parse_hold(("a", "h"), orjson.dumps(body), "USD", None)
    assert command is not None
    return command


def errors(raised: pytest.ExceptionInfo[Problem]) -> dict[str, str]:
    assert raised.value.kind.code == "invalid_request"
    return {error["field"]: error["code"] for error in raised.value.errors}


def assert_decodable(command: Command) -> None:
    """A writer drops a whole frame, with the commands of other clients, if it can't decode one."""
    frame = CommandFrame("proxy", 1, [command])
    assert COMMAND_FRAME.decode(COMMAND_FRAME.encode(frame)) == frame


def test_each_leg_is_in_the_minor_units_of_its_own_currency() -> None:
    won = LEG | {"amount": "70000", "currency": "KRW", "reference": "Rate: 1400"}
    assert transaction(LEG, won, hold_id="h") == Transaction(
        "t1", (LINKED, LinkedTransfer("a", "b", 70_000, "KRW", "Rate: 1400")), "h"
    )


def test_a_transfer_becomes_a_transaction_only_with_a_hold_or_terms() -> None:
    assert transfer(reference="a:b") == Transfer(
        "a", "b", 150, "USD", "t1", Coordination.TCC, "a:b"
    )
    assert transfer(hold_id="h") == Transaction("t1", (LINKED,), "h")
    assert transfer(force=False, up_to=False) == transfer()
    assert transfer(force=True, up_to=False) == Transaction("t1", (LINKED,), terms=CountedForce())
    assert transfer(up_to=True) == Transaction("t1", (LINKED,), terms=UpTo(150))
    assert transfer(refund_of=ORIGINAL) == transaction(LEG, refund_of=ORIGINAL)


@pytest.mark.parametrize(
    ("fields", "field", "code"),
    [
        ({"force": "true"}, "force", "invalid_boolean"),
        ({"up_to": None}, "up_to", "invalid_boolean"),
        ({"up_to": True, "amount": "0"}, "amount", "amount_not_positive"),
        ({"refund_of": None}, "refund_of", "invalid_original"),
        ({"refund_of": ""}, "refund_of", "invalid_original"),
        ({"refund_of": []}, "refund_of", "invalid_original"),
        ({"refund_of": {"transaction_id": "t0"}}, "refund_of.from_account_id", "missing_field"),
        ({"refund_of": ORIGINAL | {"paid_minor": [9]}}, "refund_of.paid_minor", "unknown_field"),
        ({"refund_of": ORIGINAL, "hold_id": "h"}, "refund_of", "conflicting_fields"),
        ({"refund_of": ORIGINAL, "force": True, "hold_id": "h"}, "refund_of", "conflicting_fields"),
        ({"refund_of": ORIGINAL, "force": True, "up_to": True}, "up_to", "conflicting_fields"),
        ({"hold_id": "h", "up_to": True}, "up_to", "conflicting_fields"),
        ({"force": True, "up_to": True}, "up_to", "conflicting_fields"),
    ],
)
def test_invalid_or_combined_terms_are_named(fields: dict[str, Any], field: str, code: str) -> None:
    with pytest.raises(Problem) as raised:
        transfer(**fields)
    assert errors(raised) == {field: code}


@pytest.mark.parametrize("hold_id", ["", None, 7, "a/b"])
def test_an_invalid_hold_id_is_not_mistaken_for_none(hold_id: object) -> None:
    with pytest.raises(Problem) as single:
        transfer(hold_id=hold_id)
    with pytest.raises(Problem) as several:
        transaction(LEG, LEG, hold_id=hold_id)
    assert list(errors(single)) == list(errors(several)) == ["hold_id"]


@pytest.mark.parametrize(
    ("leg", "field", "code"),
    [
        (LEG | {"amount": "0"}, ".amount", "amount_not_positive"),
        (LEG | {"amount": "-1.00"}, ".amount", "invalid_amount"),
        (LEG | {"amount": 1.5}, ".amount", "invalid_type"),
        (LEG | {"currency": "KRW"}, ".amount", "too_many_decimals"),
        (LEG | {"currency": "usd"}, ".currency", "unknown_currency"),
        (LEG | {"to_account_id": "b c"}, ".to_account_id", "invalid_identifier"),
        (LEG | {"reference": "a\nb"}, ".reference", "invalid_reference"),
        (LEG | {"transaction_id": "t2"}, ".transaction_id", "unknown_field"),
        (LEG | {"hold_id": "h"}, ".hold_id", "unknown_field"),
        ({name: LEG[name] for name in list(LEG)[1:]}, ".from_account_id", "missing_field"),
        (list(LEG.items()), "", "invalid_transfer"),
        (None, "", "invalid_transfer"),
    ],
)
def test_an_invalid_leg_is_named_with_its_field(leg: object, field: str, code: str) -> None:
    with pytest.raises(Problem) as raised:
        transaction(LEG, leg, LEG, leg)
    assert errors(raised) == {f"transfers[1]{field}": code, f"transfers[3]{field}": code}
    assert raised.value.leg == 1


@pytest.mark.parametrize("transfers", [[], [LEG] * 65, LEG, "ab", None])
def test_a_transaction_has_1_to_64_transfers(transfers: object) -> None:
    with pytest.raises(Problem) as raised:
        transaction(transfers=transfers)
    assert (errors(raised), raised.value.leg) == ({"transfers": "invalid_transfers"}, None)


def test_a_duplicate_member_of_a_leg_is_rejected() -> None:
    leg = orjson.dumps(LEG)
    body = b'{"transaction_id":"t","transfers":[%b,%b,"amount":"9"}]}' % (leg, leg[:-1])
    with pytest.raises(Problem) as raised:
        parse_transaction(body, None)
    assert errors(raised) == {"transfers[1].amount": "duplicate_field"}


def test_a_flood_of_unknown_fields_gets_a_bounded_response() -> None:
    with pytest.raises(Problem) as raised:
        transaction(LEG, {str(number): 0 for number in range(5_000)})
    assert len(errors(raised)) == 100


def drawing(sources: object, *legs: dict[str, str], **other: object) -> Transaction:
    body = {"transaction_id": "t1", "transfers": legs or [LEG], "draw_from": sources, **other}
    return parse_transaction(json.dumps(body).encode(), None)


def test_sources_have_the_first_payers_root_and_count_as_transfers() -> None:
    sources = tuple(f"a@{number}" for number in range(TRANSACTION_TRANSFERS_MAX - 1))
    assert drawing(sources) == Transaction("t1", (LINKED,), terms=Draw(sources))
    assert_decodable(drawing(sources))
    assert drawing([]) == Transaction("t1", (LINKED,))
    assert drawing(["a", "a@2@3"], LEG | {"from_account_id": "a@1"}).source_ids == ("a", "a@2@3")
    fee = LEG | {"from_account_id": "b", "to_account_id": "c"}
    assert drawing(["a@1"], LEG, fee, LEG | {"from_account_id": "a@2"}).source_ids == ("a@1",)


@pytest.mark.parametrize(
    ("sources", "legs"),
    [
        (None, []),
        ("a@1", []),
        ([1], []),
        (["@a"], []),
        (["a@1", "a@1"], []),
        (["a"], []),
        (["ab@1"], []),
        (["a@1"], [LEG | {"to_account_id": "a@1"}]),
        (["a@1"], [LEG, LEG | {"from_account_id": "b", "to_account_id": "c", "amount": "1.51"}]),
        ([f"a@{number}" for number in range(63)], [LEG, LEG]),
    ],
)
def test_unsuitable_sources_are_invalid(sources: object, legs: list[dict[str, str]]) -> None:
    with pytest.raises(Problem) as raised:
        drawing(sources, *legs)
    assert errors(raised) == {"draw_from": "invalid_sources"}


@pytest.mark.parametrize(
    "other", [{"hold_id": "h"}, {"refund_of": {"from_account_id": "b", "transaction_id": "t"}}]
)
def test_sources_exclude_a_hold_and_a_refund(other: dict[str, object]) -> None:
    with pytest.raises(Problem) as raised:
        drawing(["a@1"], **other)
    assert errors(raised) == {"draw_from": "conflicting_fields"}


def test_all_references_together_have_at_most_the_bytes_of_16_of_the_longest() -> None:
    longest = [LEG | {"reference": "😀" * REFERENCE_LENGTH_MAX}] * 16
    assert len(transaction(*longest, LEG).transfers) == 17
    with pytest.raises(Problem) as raised:
        transaction(*longest, LEG | {"reference": "x"})
    assert errors(raised) == {"transfers": "invalid_transfers"}


@pytest.mark.parametrize("text", ['"' * REFERENCE_LENGTH_MAX, "😀" * (REFERENCE_LENGTH_MAX // 4)])
def test_the_largest_transaction_fits_the_body_limit(text: str) -> None:
    name = "x" * ID_LENGTH_MAX
    leg = {"from_account_id": name, "to_account_id": name, "amount": str(AMOUNT_MINOR_MAX)}
    legs = [leg | {"currency": "KRW", "reference": text}] * TRANSACTION_TRANSFERS_MAX
    body = json.dumps({"transaction_id": name, "hold_id": name, "transfers": legs}, indent=4)
    assert len(body) <= TRANSACTION_BYTES_MAX
    assert_decodable(parse_transaction(body.encode(), None))


def test_a_hold_is_in_the_accounts_currency_and_need_not_expire() -> None:
    assert hold(amount="2.5") == PlaceHold("a", "h", 250, currency="USD")
    assert hold(amount="25", currency="JPY") == PlaceHold("a", "h", 25, currency="JPY")
    assert hold(amount="1", expires_at="1970-01-01T01:00:01+01:00").expires_at_ms == 1_000


@pytest.mark.parametrize(
    ("field", "value", "code"),
    [
        ("amount", "0.00", "amount_not_positive"),
        ("amount", "0.001", "too_many_decimals"),
        ("currency", "usd", "unknown_currency"),
        ("currency", "PTS", "unknown_currency"),
        ("expires_at", "tomorrow", "invalid_timestamp"),
        ("expires_at", "1970-01-01T00:00:00Z", "invalid_timestamp"),  # 0 would mean never
        ("expires_at", "9999-12-31T23:59:59Z", "invalid_timestamp"),
    ],
)
def test_an_invalid_hold_names_its_field(field: str, value: str, code: str) -> None:
    with pytest.raises(Problem) as raised:
        hold(**{"amount": "1.00", field: value})
    assert errors(raised) == {field: code}


@examples(50)
@given(st.datetimes())
def test_every_accepted_expiry_reaches_the_writer(moment: datetime) -> None:
    with suppress(Problem):
        assert_decodable(hold(amount="1", expires_at=f"{moment.isoformat()}Z"))
