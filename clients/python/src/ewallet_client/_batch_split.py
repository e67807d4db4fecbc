"""Splits any series of dicts and tables into batches."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from importlib.util import find_spec
from itertools import groupby
from typing import Any

from ewallet_client._batches import ArrowTable, Batch, json_batches

Transfers = ArrowTable | Iterable[Mapping[str, object] | ArrowTable]


def split(transfers: Transfers) -> Iterator[Batch]:
    """Yield the batches for a table, or a series of dicts and tables. Input is consumed lazily."""
    items: Iterable[Any] = [transfers] if isinstance(transfers, ArrowTable) else transfers
    # By type, because checking an instance against a protocol is slow.
    is_table: Callable[[type], bool] = cache(lambda kind: issubclass(kind, ArrowTable))
    for are_tables, group in groupby(items, lambda item: is_table(type(item))):
        yield from (_batches_of_tables if are_tables else json_batches)(group)


def _batches_of_tables(tables: Iterable[ArrowTable]) -> Iterator[Batch]:
    if find_spec("pyarrow") is None:
        raise ModuleNotFoundError(
            "Tables of transfers need pyarrow. Install it with: pip install pyarrow", name="pyarrow"
        )
    from ewallet_client._tables import table_batches  # noqa: PLC0415 - pyarrow is optional

    for table in tables:
        yield from table_batches(table)
