"""The outcomes of transfers as an Arrow stream. Importing this module needs pyarrow."""

from typing import Any, Final

import numpy as np
import orjson
import pyarrow as pa

from proxy.responses.outcomes import BY_CODE, BatchResult

_PLACES: Final = np.zeros(256, np.int8)
"""For each code its place in `BY_CODE`."""
_PLACES[list(BY_CODE)] = range(len(BY_CODE))

_DETAILS: Final = orjson.dumps(
    {outcome["code"]: outcome["detail"] for outcome in BY_CODE.values() if "code" in outcome}
)


def write_outcomes(transaction_ids: Any, result: BatchResult) -> bytes:
    """Return a stream with the columns `transaction_id`, `status`, `code` and `replayed`.

    `transaction_ids` is an Arrow array of strings. The schema's metadata `details` is a JSON object
    with the description of each code.
    """
    places = pa.array(_PLACES[result.codes])
    table = pa.table(
        {
            "transaction_id": transaction_ids,
            "status": _column("status", places),
            "code": _column("code", places),
            "replayed": pa.array(result.replayed),
        },
        metadata={"details": _DETAILS},
    )
    stream = pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, table.schema) as writer:
        writer.write_table(table)
    written: bytes = stream.getvalue().to_pybytes()
    return written


def _column(name: str, places: Any) -> Any:
    texts = pa.array(
        [outcome.get(name) for outcome in BY_CODE.values()], pa.string()
    ).dictionary_encode()
    return pa.DictionaryArray.from_arrays(texts.indices.take(places), texts.dictionary)
