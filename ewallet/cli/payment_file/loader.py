"""Load a payment file: validate all of it, and spool its transfers to a temporary file.

The input is read once, so it can be a pipe, and what is paid is exactly what was validated.
"""

import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from tempfile import TemporaryFile
from typing import IO, TYPE_CHECKING, Final

import msgspec
from msgspec import Struct

from contracts.money import CurrencyLookup, iso_currency
from ewallet.cli.payment_file.columns import BATCH_ROWS, InvalidFileError, listed
from ewallet.cli.payment_file.csv_reader import CsvReader
from ewallet.cli.payment_file.validation import (
    Batch,
    Problem,
    find_duplicates,
    find_float_ids,
    find_fragile_id,
    validate,
)
from ewallet_client._columns import FLOAT_ID_ADVICE, FRAGILE_ID_ADVICE
from infra.runtime.packages import install_command

if TYPE_CHECKING:
    from ewallet.cli.payment_file.parquet_reader import ParquetReader

_PARQUET_MAGIC: Final = b"PAR1"
_PROBLEMS_SHOWN: Final = 20
_BATCH: Final = msgspec.msgpack.Decoder(Batch)


class CsvOptions(Struct, frozen=True):
    """What cannot be detected safely in a CSV file. None if the user has not stated it."""

    encoding: str | None = None
    decimal_separator: str | None = None


class PaymentFile:
    """The transfers of a valid file."""

    def __init__(self, unit: str, spool: IO[bytes]) -> None:
        self.unit = unit
        """What the file has for each transfer: a line or a row."""
        self.count = 0
        self.totals_minor = Counter[str]()
        """The sum of the amounts in each currency."""
        self._spool = spool
        self._sizes: list[int] = []

    def append(self, batch: Batch) -> None:
        """Add transfers at the end."""
        self._sizes.append(self._spool.write(msgspec.msgpack.encode(batch)))
        self.count += len(batch.numbers)
        for currency, amount in zip(batch.row_currencies(), batch.amounts_minor, strict=True):
            self.totals_minor[currency] += amount

    def batches(self) -> Iterator[Batch]:
        """Yield the transfers in order. Only one iteration may be active at a time."""
        self._spool.seek(0)
        for size in self._sizes:
            yield _BATCH.decode(self._spool.read(size))


@contextmanager
def load(
    source: IO[bytes],
    options: CsvOptions,
    warn: Callable[[str], None],
    lookup: CurrencyLookup = iso_currency,
    *,
    allow_float_ids: bool = False,
    batch_rows: int = BATCH_ROWS,
) -> Iterator[PaymentFile]:
    """Validate a CSV or Parquet file, and yield its transfers. Raise InvalidFileError."""
    # Both files are private and have no name, so nothing is left behind after a crash.
    with TemporaryFile() as spool:
        with TemporaryFile() as copy:
            shutil.copyfileobj(source, copy)
            reader = _reader(copy, options, warn, lookup)
            if reader.header.ignored:
                warn(f"Ignored columns: {listed(reader.header.ignored)}.")
            file = PaymentFile(reader.unit, spool)
            separator = _decimal_separator(reader.delimiter, options.decimal_separator)
            results = (validate(raw, separator, lookup) for raw in reader.batches(batch_rows))
            _check(file.unit, _spool_valid(results, file))
        if not allow_float_ids:
            _check_ids(file, warn)
        _check(file.unit, find_duplicates(file.batches, file.unit))
        yield file


def _check_ids(file: PaymentFile, warn: Callable[[str], None]) -> None:
    """Raise InvalidFileError for numbers with a fraction, and warn once about other fragile ids."""
    _check(file.unit, find_float_ids(file.batches()), f"{FLOAT_ID_ADVICE} --allow-float-ids.")
    if found := find_fragile_id(file.batches()):
        warn(f"{file.unit} {found.number}: {found.text} {FRAGILE_ID_ADVICE} --allow-float-ids.")


def _reader(
    file: IO[bytes], options: CsvOptions, warn: Callable[[str], None], lookup: CurrencyLookup
) -> "CsvReader | ParquetReader":
    file.seek(0)
    is_parquet = file.read(len(_PARQUET_MAGIC)) == _PARQUET_MAGIC
    file.seek(0)
    if not is_parquet:
        return CsvReader(file, options.encoding, warn, lookup)
    if options.decimal_separator == ",":
        raise InvalidFileError("This is a Parquet file, and --decimal-comma applies only to CSV.")
    try:
        from ewallet.cli.payment_file import parquet_reader  # noqa: PLC0415 - needs pyarrow
    except ModuleNotFoundError as missing:
        raise InvalidFileError(
            f"Parquet files need pyarrow. Install it with: {install_command('pyarrow')}"
        ) from missing
    return parquet_reader.ParquetReader(file)


def _decimal_separator(delimiter: str | None, stated: str | None) -> str | None:
    """Assume a point, except with delimiters that locales with a decimal comma use."""
    return stated or ("." if delimiter in {",", None} else None)


def _spool_valid(results: Iterable[Batch | list[Problem]], file: PaymentFile) -> Iterator[Problem]:
    for result in results:
        if isinstance(result, Batch):
            file.append(result)
        else:
            yield from result


def _check(unit: str, problems: Iterator[Problem], *advice: str) -> None:
    """Raise InvalidFileError with the first problems, if there are any."""
    lines = [f"{unit} {number}: {text}" for number, text in islice(problems, _PROBLEMS_SHOWN)]
    if others := sum(1 for _ in problems):
        lines.append(f"… and {others:,} more")
    if lines:
        raise InvalidFileError("\n".join(["The file has invalid transfers.", *lines, *advice]))
