"""The types of the tables' columns, and how each is converted from raw to final values.

Raw values are cheap to collect: minor units, Unix ms, memos and the numbers of labels. Final values
are what users query: decimals, timestamps, references, metadata and text.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from contracts.arrays import Numbers
from contracts.limits import ASSET_DECIMALS_MAX
from contracts.memos import PAIR_SEPARATOR, metadata_of, reference_of
from contracts.money import currency_code, decimals_of, is_currency

_DECIMAL: Final = pa.decimal128(38, ASSET_DECIMALS_MAX)
"""Exact for every amount of every currency. It is BigQuery's NUMERIC."""
_TIMESTAMP: Final = pa.timestamp("ms", "UTC")
_MAP: Final = pa.map_(pa.string(), pa.string())
_LABEL: Final = pa.dictionary(pa.int16(), pa.string())


class Memos(NamedTuple):
    """The two parts of each row's memo."""

    references: pa.Array
    metadata: pa.Array


@dataclass
class Context:
    """What the conversion of one column may need to know about the rest of its batch."""

    raw: pa.RecordBatch
    currencies: Sequence[str]
    """The currency for each number in the column `currency`."""
    balances_minor: Numbers | None
    """For a batch of entries, the account's balance after each."""

    @cached_property
    def factors(self) -> Numbers:
        """For each row, its currency's minor unit in units of a decimal's last digit."""
        # As in `format_amount`, amounts in a forged currency stay in minor units.
        decimals = [decimals_of(each) if is_currency(each) else 0 for each in self.currencies]
        by_currency = 10 ** (ASSET_DECIMALS_MAX - np.array(decimals, np.int64))
        by_row: Numbers = by_currency[self.raw["currency"].to_numpy()]
        return by_row

    @cached_property
    def memos(self) -> Memos:
        """The column `memo`, decoded. Equal memos are decoded once."""
        memos = self.raw["memo"]
        _, _, data = memos.buffers()
        if PAIR_SEPARATOR.encode() not in data.to_pybytes():
            return Memos(references=memos, metadata=_empty_maps(len(memos)))
        encoded = memos.dictionary_encode()
        distinct = encoded.dictionary.to_pylist()
        references = pa.array(map(reference_of, distinct), pa.string())
        metadata = pa.array(map(metadata_of, distinct), _MAP)
        return Memos(references.take(encoded.indices), metadata.take(encoded.indices))


class Column(NamedTuple):
    """How a field of a row becomes a column of its table."""

    raw_type: pa.DataType
    final_type: pa.DataType
    convert: Callable[[pa.Array, Context], pa.Array]
    final_name: str = ""
    """Its name in the table, if that differs from the field's."""


def plain(arrow_type: pa.DataType) -> Column:
    """Return a column whose raw values are final."""
    return Column(arrow_type, arrow_type, lambda values, _: values)


def labels(names: Mapping[Any, str]) -> Column:
    """Return a column that shows a name for each number."""
    dictionary = pa.array([names.get(number, "") for number in range(max(names) + 1)])

    def convert(numbers: pa.Array, _: Context) -> pa.Array:
        return pa.DictionaryArray.from_arrays(numbers, dictionary, safe=False)

    return Column(pa.int16(), _LABEL, convert)


def enum_labels(enum: type[IntEnum]) -> Column:
    """Return a column that shows the members of an enum by their names in lower case."""
    return labels({member: member.name.lower() for member in enum})


def _timestamps(times_ms: pa.Array, _: Context) -> pa.Array:
    return times_ms.view(_TIMESTAMP)


def _currency_codes(numbers: pa.Array, context: Context) -> pa.Array:
    codes = pa.array(map(currency_code, context.currencies), pa.string())
    encoded = codes.dictionary_encode()
    indexes = encoded.indices.cast(pa.int16()).take(numbers)
    return pa.DictionaryArray.from_arrays(indexes, encoded.dictionary, safe=False)


def _references(_: pa.Array, context: Context) -> pa.Array:
    return context.memos.references


def _metadata(_: pa.Array, context: Context) -> pa.Array:
    return context.memos.metadata


def _empty_maps(count: int) -> pa.Array:
    offsets = np.zeros(count + 1, np.int32)
    nothing = pa.array([], pa.string())
    return pa.MapArray.from_arrays(offsets, nothing, nothing)


def _balances(_: pa.Array, context: Context) -> pa.Array:
    if context.balances_minor is None:
        raise ValueError("A batch of entries needs the balance after each.")
    return _decimals(context.balances_minor, context.factors)


def _amounts(amounts_minor: pa.Array, context: Context) -> pa.Array:
    count = len(amounts_minor)
    if amounts_minor.null_count == count:
        return pa.nulls(count, _DECIMAL)
    if amounts_minor.null_count == 0:
        return _decimals(amounts_minor.to_numpy(), context.factors)
    decimals = _decimals(amounts_minor.fill_null(0).to_numpy(), context.factors)
    return pc.if_else(amounts_minor.is_valid(), decimals, None)


def _decimals(amounts_minor: Numbers, factors: Numbers) -> pa.Array:
    """Return amounts times factors, which are below 2^30, as 128-bit integers.

    NumPy has no such integers, so this is a long multiplication of each amount's 32-bit halves.
    """
    low_product = (amounts_minor & 0xFFFF_FFFF) * factors
    high_product = (amounts_minor >> 32) * factors
    high_product += low_product >> 32
    words = np.empty((len(amounts_minor), 2), "<i8")
    words[:, 0] = amounts_minor * factors  # the low 64 bits: the overflow wraps
    words[:, 1] = high_product >> 32
    return pa.Array.from_buffers(_DECIMAL, len(words), [None, pa.py_buffer(words)])


AMOUNT: Final = Column(pa.int64(), _DECIMAL, _amounts)
TIME: Final = Column(pa.int64(), _TIMESTAMP, _timestamps)
CURRENCY: Final = Column(pa.int16(), _LABEL, _currency_codes)
ACCOUNT_AS_BALANCE: Final = Column(pa.int64(), _DECIMAL, _balances, "balance")
MEMO_AS_REFERENCE: Final = Column(pa.string(), pa.string(), _references, "reference")
MEMO_AS_METADATA: Final = Column(pa.string(), _MAP, _metadata, "metadata")
METADATA: Final = Column(pa.null(), _MAP, _metadata)
"""Has no raw values: it shows the metadata of the row's memo."""
