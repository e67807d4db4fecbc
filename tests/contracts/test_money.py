"""Amounts are converted between text and minor units without any float."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.limits import AMOUNT_MINOR_MAX, ASSET_DECIMALS_MAX
from contracts.money import (
    ISO_DECIMALS,
    AmountProblem,
    asset_currency,
    currency_code,
    format_amount,
    parse_amount,
    parse_amounts,
)


@pytest.mark.parametrize(
    ("text", "currency", "expected"),
    [
        ("10.50", "USD", 1050),
        ("10.5", "USD", 1050),
        ("10", "USD", 1000),
        ("0", "USD", 0),
        ("0.01", "USD", 1),
        ("1000", "KRW", 1000),
        ("1.234", "BHD", 1234),
        ("92233720368547758.07", "USD", AMOUNT_MINOR_MAX),
        ("92233720368547758.08", "USD", AmountProblem.RANGE),
        ("9223372036854775807", "JPY", AMOUNT_MINOR_MAX),
        ("9223372036854775808", "JPY", AmountProblem.RANGE),
        ("9" * 33, "JPY", AmountProblem.FORMAT),
        ("10.505", "USD", AmountProblem.DECIMALS),
        ("10.500", "USD", AmountProblem.DECIMALS),
        ("1.0", "KRW", AmountProblem.DECIMALS),
        ("", "USD", AmountProblem.FORMAT),
        ("-1", "USD", AmountProblem.FORMAT),
        ("+1", "USD", AmountProblem.FORMAT),
        ("1e3", "USD", AmountProblem.FORMAT),
        ("1_000", "USD", AmountProblem.FORMAT),
        ("1,000", "USD", AmountProblem.FORMAT),
        ("\uff11\uff12\uff13", "USD", AmountProblem.FORMAT),
        ("\u0661", "USD", AmountProblem.FORMAT),
        (" 1", "USD", AmountProblem.FORMAT),
        ("1\n", "USD", AmountProblem.FORMAT),
        ("1.", "USD", AmountProblem.FORMAT),
        (".5", "USD", AmountProblem.FORMAT),
        ("007", "USD", AmountProblem.FORMAT),
        ("NaN", "USD", AmountProblem.FORMAT),
        ("Infinity", "USD", AmountProblem.FORMAT),
        ("0x10", "USD", AmountProblem.FORMAT),
    ],
)
def test_an_amount_parses_or_reports_its_problem(
    text: str, currency: str, expected: int | AmountProblem
) -> None:
    assert parse_amount(text, currency) == expected


@given(st.integers(min_value=0, max_value=AMOUNT_MINOR_MAX), st.sampled_from(sorted(ISO_DECIMALS)))
def test_formatting_and_parsing_round_trip(minor: int, currency: str) -> None:
    assert parse_amount(format_amount(minor, currency), currency) == minor


written = st.one_of(
    st.builds("{}.{:02}".format, st.integers(0, 10**18 - 1), st.integers(0, 99)),
    st.sampled_from(["7", "1.5", "1.005", "007.00", "-1.00", "1.00\n", "", "\u0661.00"]),
)


@given(st.lists(st.tuples(written, st.sampled_from(["USD", "USD", "EUR", "JPY", "BHD", "XXX"]))))
def test_parsing_many_amounts_equals_parsing_them_one_by_one(
    amounts: list[tuple[str, str]],
) -> None:
    alone = [
        parse_amount(text, currency) if currency in ISO_DECIMALS else AmountProblem.FORMAT
        for text, currency in amounts
    ]
    is_valid = all(isinstance(minor, int) for minor in alone)
    texts, currencies = [text for text, _ in amounts], [currency for _, currency in amounts]
    assert parse_amounts(texts, currencies) == (alone if is_valid else None)


@pytest.mark.parametrize(
    ("minor", "currency", "text"),
    [
        (-5, "USD", "-0.05"),
        (-1050, "USD", "-10.50"),
        (-7, "JPY", "-7"),
        (-7, "???", "-7"),
        (0, "BHD", "0.000"),
    ],
)
def test_balances_below_zero_keep_their_decimals(minor: int, currency: str, text: str) -> None:
    assert format_amount(minor, currency) == text


@pytest.mark.parametrize(
    ("texts", "currency", "expected"),
    [
        (["10.50", "0.01"], "USD", [1050, 1]),
        (["10.5", "10"], "USD", [1050, 1000]),
        (["10.50"], "BHD", [10500]),
        (["10.50"], "JPY", None),
        (["10.50"], "XXX", None),
        (["10.50", "1.005"], "USD", None),
        (["10.50", "-1.00"], "USD", None),
        (["1.00\n2.00"], "USD", None),
        (["92233720368547758.07"], "USD", [AMOUNT_MINOR_MAX]),
        (["92233720368547758.08"], "USD", None),
        (["1050", "0", "9" * 18], "KRW", [1050, 0, 10**18 - 1]),
        (["9223372036854775808"], "KRW", None),
        (["1\n2"], "KRW", None),
        (["1", ""], "KRW", None),
        (["01"], "KRW", None),
        (["1.050", "0.001"], "BHD", [1050, 1]),
        (["9223372036854775.808"], "BHD", None),
        (["9223372036.854775808"], "GOLD/9", None),
    ],
)
def test_the_amounts_of_a_batch_follow_the_rules_for_single_ones(
    texts: list[str], currency: str, expected: list[int] | None
) -> None:
    assert parse_amounts(texts, [currency] * len(texts)) == expected


@given(st.integers(0, AMOUNT_MINOR_MAX), st.integers(0, ASSET_DECIMALS_MAX))
def test_an_assets_currency_determines_its_decimals(minor: int, decimals: int) -> None:
    currency = asset_currency("GOLD9999", decimals)
    text = format_amount(minor, currency)
    assert (len(text.partition(".")[2]), currency_code(currency)) == (decimals, "GOLD9999")
    assert parse_amounts([text], [currency]) == [parse_amount(text, currency)] == [minor]


@pytest.mark.parametrize("text", ["PTS", "PTS/", "PTS/10", "PTS/0\n", "pts/0", "XAU", ""])
def test_no_amount_is_parsed_without_known_decimals(text: str) -> None:
    assert parse_amounts(["1"], [text]) is None
    with pytest.raises(ValueError, match="decimals are unknown"):
        parse_amount("1", text)
