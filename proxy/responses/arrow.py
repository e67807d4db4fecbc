"""Batch outcomes as an Arrow IPC stream. Importing this module requires pyarrow."""

from typing import Any, Final

import numpy as np
import orjson
import pyarrow as pa

from proxy.responses.outcomes import BY_CODE, OutcomeColumns

_INDEXES: Final = np.zeros(256, np.int8)
"""Maps each code to its index in `BY_CODE`."""
_INDEXES[list(BY_CODE)] = range(len(BY_CODE))

_DETAILS: Final = orjson.dumps(
    {outcome["code"]: outcome["detail"] for outcome in BY_CODE.values() if "code" in outcome}
)


def write_outcomes(transaction_ids: Any, result: OutcomeColumns) -> bytes:
    """Return a stream with the columns `transaction_id`, `status`, `code` and `replayed`.

    `transaction_ids` is an Arrow array of strings. The schema's metadata `details` is a JSON object
    with the description of each code.
    """
    indexes = pa.array(_INDEXES[result.codes])
    table = pa.table(
        {
            "transaction_id": transaction_ids,
            "status": _column("status", indexes),
            "code": _column("code", indexes),
            "replayed": pa.array(result.replayed),
        },
        metadata={"details": _DETAILS},
    )
    stream = pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, table.schema) as writer:
        writer.write_table(table)
    written: bytes = stream.getvalue().to_pybytes()
    return written


def _column(name: str, indexes: Any) -> Any:
    texts = pa.array(
        [outcome.get(name) for outcome in BY_CODE.values()], pa.string()
    ).dictionary_encode()
    return pa.DictionaryArray.from_arrays(texts.indices.take(indexes), texts.dictionary)
