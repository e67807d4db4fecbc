"""Amounts: decimal strings in the API, integer minor units everywhere else.

Conversion in both directions works on the digits alone, without float or Decimal.
"""

import re
from collections.abc import Sequence
from enum import Enum
from typing import Final

from contracts.limits import AMOUNT_MINOR_MAX, AMOUNT_TEXT_LENGTH_MAX

AMOUNT_PATTERN: Final = r"^(0|[1-9][0-9]*)(?:\.([0-9]+))?$"

_AMOUNT: Final = re.compile(AMOUNT_PATTERN)
_CENTS: Final = re.compile(r"(?:(?:0|[1-9][0-9]{0,15})\.[0-9]{2}\n)*")
"""Matches lines of two-decimal amounts that are short enough not to overflow."""

_CODES_BY_DECIMALS: Final = {
    0: "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF",
    2: (
        "AED AFN ALL AMD AOA ARS AUD AWG AZN BAM BBD BDT BMD BND BOB BOV BRL BSD BTN BWP BYN"
        " BZD CAD CDF CHE CHF CHW CNY COP COU CRC CUP CVE CZK DKK DOP DZD EGP ERN ETB EUR FJD"
        " FKP GBP GEL GHS GIP GMD GTQ GYD HKD HNL HTG HUF IDR ILS INR IRR JMD KES KGS KHR KPW"
        " KYD KZT LAK LBP LKR LRD LSL MAD MDL MGA MKD MMK MNT MOP MRU MUR MVR MWK MXN MXV MYR"
        " MZN NAD NGN NIO NOK NPR NZD PAB PEN PGK PHP PKR PLN QAR RON RSD RUB SAR SBD SCR SDG"
        " SEK SGD SHP SLE SOS SRD SSP STN SVC SYP SZL THB TJS TMT TOP TRY TTD TWD TZS UAH USD"
        " USN UYU UZS VED VES WST XCD XCG YER ZAR ZMW ZWG"
    ),
    3: "BHD IQD JOD KWD LYD OMR TND",
    4: "CLF UYW",
}

DECIMALS: Final[dict[str, int]] = {
    code: decimals for decimals, codes in _CODES_BY_DECIMALS.items() for code in codes.split()
}
"""Decimals of each currency (ISO 4217: number of minor unit digits)."""


class AmountProblem(Enum):
    """Why a string is not a valid amount. The values are API error codes."""

    FORMAT = "invalid_amount"
    DECIMALS = "too_many_decimals"
    RANGE = "amount_too_large"


def parse_amount(text: str, currency: str) -> int | AmountProblem:
    """Return the minor units (0 … 2^63 - 1) of a decimal text, or what is wrong with it.

    The currency must be a key of `DECIMALS`. The text may have fewer decimals than the currency
    ("10.5" USD is 1050), but not more, even if they are zeros.
    """
    match = _AMOUNT.fullmatch(text) if len(text) <= AMOUNT_TEXT_LENGTH_MAX else None
    if match is None:
        return AmountProblem.FORMAT
    whole, fraction = match.groups("")
    decimals = DECIMALS[currency]
    if len(fraction) > decimals:
        return AmountProblem.DECIMALS
    minor = int(whole + fraction.ljust(decimals, "0"))
    return minor if minor <= AMOUNT_MINOR_MAX else AmountProblem.RANGE


def parse_amounts(texts: Sequence[str], currencies: Sequence[str]) -> list[int] | None:
    """Parse many amounts into minor units; return None if any is invalid in its currency.

    If all have two decimals, as most currencies do, this is four times faster than parsing them one
    by one.
    """
    decimals = {DECIMALS.get(currency) for currency in set(currencies)}
    if None in decimals:
        return None
    lines = "\n".join([*texts, ""])
    if decimals == {2} and lines.count("\n") == len(texts) and _CENTS.fullmatch(lines):
        return list(map(int, lines.replace(".", "").split()))
    parsed = []
    for text, currency in zip(texts, currencies, strict=True):
        minor = parse_amount(text, currency)
        if isinstance(minor, AmountProblem):
            return None
        parsed.append(minor)
    return parsed


def format_amount(minor: int, currency: str) -> str:
    """Format minor units with exactly the currency's decimals: -5 USD is "-0.05".

    An unknown currency has no decimals. It could only reach a journal through a stolen password,
    but responses that include it must still work.
    """
    decimals = DECIMALS.get(currency, 0)
    if decimals == 0:
        return str(minor)
    digits = str(abs(minor)).rjust(decimals + 1, "0")
    sign = "-" if minor < 0 else ""
    return f"{sign}{digits[:-decimals]}.{digits[-decimals:]}"
