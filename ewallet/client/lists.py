"""The lists in which the client sends many transfers: JSON arrays, and tables as Arrow streams."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from io import BytesIO
from itertools import islice
from typing import Any, Final, Protocol, runtime_checkable

import msgspec
from aiohttp import BytesIOPayload

from contracts.coordination import Coordination
from contracts.money import format_amount
from proxy.answers.outcomes import TransferOutcome
from proxy.problems import ALL_KINDS, INVALID_REQUEST, Problem
from proxy.requests.forms import parse_transfer

_JSON: Final = "application/json"
_ARROW: Final = "application/vnd.apache.arrow.stream"

_ITEMS: Final = 4_000
"""Dicts in a request. Even with the longest texts their JSON is not too large."""
_ROWS: Final = 20_000
"""Rows of a table in a request. Even with the longest texts their stream is not too large."""

_DETAILS: Final = {kind.code: kind.detail for kind in ALL_KINDS}


@runtime_checkable
class ArrowTable(Protocol):
    """A table of pyarrow, pandas, Polars or another library with the Arrow C stream interface."""

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Return the rows."""


Transfers = Sequence[Mapping[str, str]] | ArrowTable


def parts_of(transfers: Iterable[Mapping[str, str]] | ArrowTable) -> Iterator[Transfers]:
    """Yield the transfers of each request."""
    if isinstance(transfers, ArrowTable):
        yield from _tables(transfers)
        return
    rest = iter(transfers)
    while some := list(islice(rest, _ITEMS)):
        yield some


def _tables(table: ArrowTable) -> Iterator[ArrowTable]:
    pa = _pyarrow()
    whole = pa.RecordBatchReader.from_stream(table).read_all()
    # Polars has strings of a kind that the wallet does not take.
    fields = [
        field.with_type(pa.string()) if pa.types.is_string_view(field.type) else field
        for field in whole.schema
    ]
    whole = whole.cast(pa.schema(fields))
    return (whole[start : start + _ROWS] for start in range(0, len(whole), _ROWS))


def some_of(part: Any, places: Sequence[int]) -> Transfers:
    """Return some transfers of a part."""
    if isinstance(part, Sequence):
        return [part[place] for place in places]
    taken: ArrowTable = part.take(places)
    return taken


def content_of(body: Mapping[str, str] | Transfers) -> BytesIOPayload:
    """Return what aiohttp sends for a body."""
    if not isinstance(body, ArrowTable):
        return BytesIOPayload(BytesIO(msgspec.json.encode(body)), content_type=_JSON)
    pa, table = _pyarrow(), body
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:  # type: ignore[attr-defined]  # parts are pyarrow's
        writer.write_table(table)
    return BytesIOPayload(BytesIO(sink.getvalue()), content_type=_ARROW)


def document_of(body: bytes, content_type: str) -> Any:
    """Return the document in an answer, an empty one if it can't be read.

    Outcomes in an Arrow stream get the form that they have in JSON.
    """
    if content_type == _ARROW:
        pa = _pyarrow()
        table = pa.ipc.open_stream(body).read_all()
        names = ("transaction_id", "status", "code")
        columns = [table[name].cast(pa.string()).to_numpy().tolist() for name in names]
        return list(map(_outcome, *columns))
    try:
        return msgspec.json.decode(body)
    except msgspec.DecodeError:
        return {}


def explain(table: Any, outcomes: Sequence[TransferOutcome]) -> None:
    """Add what is wrong with each invalid transfer. Only the answer to JSON says it."""
    for place, outcome in enumerate(outcomes):
        if outcome.get("code") == INVALID_REQUEST.code:
            (row,) = table.slice(place, 1).to_pylist()
            row["amount"] = format_amount(row.pop("amount_minor") or 0, row["currency"])
            given = {name: value for name, value in row.items() if value is not None}
            try:
                parse_transfer(msgspec.json.encode(given), Coordination.NONE)
            except Problem as problem:
                outcome["errors"] = problem.errors


def _outcome(transaction_id: str | None, status: str, code: str | None) -> dict[str, Any]:
    outcome = {"transaction_id": transaction_id, "status": status}
    return outcome | {"code": code, "detail": _DETAILS.get(code, "")} if code else outcome


def _pyarrow() -> Any:
    try:
        import pyarrow as pa  # noqa: PLC0415 - optional
    except ModuleNotFoundError as missing:
        raise ModuleNotFoundError(
            "Tables of transfers need pyarrow. Install it with: pip install pyarrow"
        ) from missing
    return pa
