"""Validate the values of a payment file by the rules of the API. Pure.

An amount is never guessed: `1.000` is one dinar in Kuwait and a thousand in a German spreadsheet.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import numpy as np
from msgspec import Struct

from contracts.identifiers import ID_SYNTAX, are_identifiers, is_identifier
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.memos import metadata_problem
from contracts.money import (
    UNKNOWN_CURRENCY,
    AmountProblem,
    CurrencyLookup,
    currency_code,
    decimals_of,
    parse_amount,
    parse_amounts,
    unsupported_iso_problem,
)
from contracts.references import is_reference, reference_problem
from ewallet.cli.payment_file.columns import RawBatch, quoted
from ewallet_client._columns import FLOAT_ID_PATTERN, METADATA_PREFIX

Problem = tuple[int, str]
"""A line or row number, and what is wrong there."""

_IDS: Final = ("transaction_id", "from_account_id", "to_account_id")
_SWAP_SEPARATORS: Final = str.maketrans(",.", ".,")
_FLOAT_ID: Final = re.compile(FLOAT_ID_PATTERN)
_MINOR_UNITS: Final = re.compile(r"[0-9]{1,19}")
_MAYBE_THOUSANDS: Final = re.compile(r"[1-9][0-9]{0,2}\.[0-9]{3}")
_MAYBE_DECIMAL: Final = re.compile(r"[0-9]+,[0-9]+")


class Batch(Struct, frozen=True):
    """Consecutive valid transfers of a file, as columns."""

    numbers: list[int]
    """The line or row number of each transfer."""
    texts: dict[str, list[str]]
    """One column per API field, except the amount. An optional one is absent if it is empty."""
    amounts_minor: list[int]
    currencies: dict[str, str]
    """The currency (`contracts.money`) of each code in `texts`."""

    def row_currencies(self) -> Iterator[str]:
        """Yield the currency of each transfer."""
        return map(self.currencies.__getitem__, self.texts["currency"])

    def keys(self) -> Iterator[tuple[str, str]]:
        """Yield the idempotency key of each transfer: its payer and transaction id."""
        return zip(self.texts["from_account_id"], self.texts["transaction_id"], strict=True)


def validate(
    raw: RawBatch, decimal_separator: str | None, lookup: CurrencyLookup
) -> Batch | list[Problem]:
    """Return the transfers of a batch, or its problems in order.

    `decimal_separator` is None if it is probably a point, but a point may also group thousands.
    """
    texts = {field: list(map(str.strip, raw.cells[field])) for field in _IDS}
    texts["currency"] = codes = [each.strip().upper() for each in raw.cells["currency"]]
    known = {code: lookup(code) or "" for code in set(codes)}
    currencies = [known[code] for code in codes]
    references = raw.cells.get("reference", ())
    if any(references):
        texts["reference"] = list(references)
    labels = {
        field: list(column)
        for field, column in raw.cells.items()
        if field.startswith(METADATA_PREFIX) and any(column)
    }
    metadata_problems = _metadata_problems(raw.numbers, labels)
    amount_field = "amount" if "amount" in raw.cells else "amount_minor"
    cells = list(map(str.strip, raw.cells[amount_field]))
    amounts: Sequence[int | str] | None = None
    if amount_field == "amount_minor":
        amounts = list(map(_minor_units, cells))
    elif decimal_separator == ".":
        amounts = parse_amounts(cells, currencies)  # the usual case, several times faster
    if amounts is None or 0 in amounts:
        amounts = list(map(partial(_amount, decimal_separator), cells, currencies))
    amounts_minor = [each for each in amounts if isinstance(each, int)]
    if (
        len(amounts_minor) == len(amounts)
        and all(are_identifiers(texts[field]) for field in _IDS)
        and all(known.values())
        and all(map(is_reference, set(references)))
        and not metadata_problems
    ):
        return Batch(raw.numbers, texts | labels, amounts_minor, known)
    problems = []
    for index, number in enumerate(raw.numbers):
        for field, column in texts.items():
            if problem := _text_problem(field, column[index], lookup):
                problems.append((number, f"{field} {quoted(column[index])} {problem}"))
        if isinstance(amount := amounts[index], str) and currencies[index]:
            problems.append((number, f"{amount_field} {quoted(cells[index])} {amount}"))
    return sorted(problems + metadata_problems, key=lambda problem: problem[0])


def find_duplicates(batches: Callable[[], Iterable[Batch]], unit: str) -> Iterator[Problem]:
    """Yield a problem for each transfer that reuses the idempotency key of an earlier one.

    The first pass keeps only a 64-bit hash per transfer. The second compares the keys whose hashes
    occur more than once.
    """
    parts = [np.fromiter(map(hash, batch.keys()), np.int64) for batch in batches()]
    hashes = np.sort(np.concatenate(parts)) if parts else np.zeros(0, np.int64)
    suspects = set(hashes[1:][hashes[1:] == hashes[:-1]].tolist())
    first_numbers: dict[tuple[str, str], int] = {}
    for batch in batches() if suspects else ():
        for number, key in zip(batch.numbers, batch.keys(), strict=True):
            if hash(key) in suspects and (first := first_numbers.setdefault(key, number)) != number:
                used = f"is already used for the payer {key[0]!r} in {unit} {first}"
                yield number, f"duplicate transaction_id: {key[1]!r} {used}"


def find_float_ids(batches: Iterable[Batch]) -> Iterator[Problem]:
    """Yield a problem for each transaction id that a tool has probably rewritten as a float."""
    for batch in batches:
        for number, text in zip(batch.numbers, batch.texts["transaction_id"], strict=True):
            if "." in text and _FLOAT_ID.match(text):
                yield number, f"transaction_id {quoted(text)} looks like a floating-point number"


def _metadata_problems(numbers: list[int], columns: dict[str, list[str]]) -> list[Problem]:
    keys = [field.removeprefix(METADATA_PREFIX) for field in columns]
    problems = (
        metadata_problem({key: cell for key, cell in zip(keys, row, strict=True) if cell})
        for row in zip(*columns.values(), strict=True)
    )
    return [(numbers[at], f"metadata {problem}") for at, problem in enumerate(problems) if problem]


def _text_problem(field: str, text: str, lookup: CurrencyLookup) -> str | None:
    if field == "reference":
        return reference_problem(text)
    if field == "currency":
        return None if lookup(text) else unsupported_iso_problem(text) or UNKNOWN_CURRENCY
    return None if is_identifier(text) else f"must be {ID_SYNTAX}"


def _minor_units(text: str) -> int | str:
    if _MINOR_UNITS.fullmatch(text) and 0 < int(text) <= AMOUNT_MINOR_MAX:
        return int(text)
    return f"must be a whole number from 1 to {AMOUNT_MINOR_MAX}"


def _amount(decimal_separator: str | None, text: str, currency: str) -> int | str:
    """Return an amount in minor units, or what is wrong with it."""
    if not currency:
        return "has no valid currency"
    if decimal_separator == ",":
        text = text.translate(_SWAP_SEPARATORS)
    amount = parse_amount(text, currency)
    if isinstance(amount, AmountProblem):
        return _amount_problem(amount, decimal_separator or ".", text, currency)
    if decimal_separator is None and _MAYBE_THOUSANDS.fullmatch(text):
        return "may have a thousands separator. If the point is a decimal one, use --decimal-point"
    return amount or "must be above zero"


def _amount_problem(problem: AmountProblem, separator: str, text: str, currency: str) -> str:
    if problem is AmountProblem.DECIMALS:
        return f"has more than the {decimals_of(currency)} decimals of {currency_code(currency)}"
    if problem is AmountProblem.RANGE:
        return "is too large"
    rule = (
        f"must be a plain number such as 1234{separator}50, without thousands separators, sign,"
        " symbol, exponent or leading zeros"
    )
    if separator == "." and _MAYBE_DECIMAL.fullmatch(text):
        return f"{rule}. If the comma is a decimal one, use --decimal-comma"
    return rule
