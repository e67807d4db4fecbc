"""The batches that take the most memory in a proxy, of those that its limits admit.

Python stores a string with one emoji in four bytes per character, so such a memo takes four times
its size in the body. The payees all differ. They needn't exist: if the `PAYERS` do, the journal
stores each transfer with its memo, as a rejection.
"""

from typing import Final

import orjson
import pyarrow as pa

from contracts.limits import (
    ID_LENGTH_MAX,
    JSON_BATCH_BYTES_MAX,
    JSON_BATCH_TRANSFERS_MAX,
    METADATA_PAIRS_MAX,
)
from proxy.requests.arrow_limits import ArrowLimits
from tests.proxy.requests.arrow_streams import stream

PAYERS: Final = ("f".ljust(43, "-"), "f".ljust(7, "-"), "f".ljust(5, "-"))

_EMOJI: Final = "\N{MONEY BAG}"
_KEYS: Final = "abcdefghijklmnop"[:METADATA_PAIRS_MAX]


def _ids(prefix: str, count: int, length: int) -> list[str]:
    """Return distinct ids. One has the greatest length, to which a proxy pads the others."""
    ids = [f"{prefix}{number:x}".ljust(length, "-") for number in range(count)]
    ids[0] = ids[0].ljust(ID_LENGTH_MAX, "-")
    return ids


def _repeated(text: str, count: int) -> pa.DictionaryArray:
    return pa.DictionaryArray.from_arrays(pa.repeat(pa.scalar(0, pa.int8()), count), [text])


def _arrow_batch(
    name: str, limits: ArrowLimits, id_length: int, memos: dict[str, pa.Array]
) -> bytes:
    count = limits.transfers_max
    columns = {
        "transaction_id": _ids(name, count, id_length),
        "from_account_id": ["f".ljust(id_length, "-")] * count,
        "to_account_id": _ids("t", count, id_length),
        "amount_minor": pa.repeat(1, count),
        "currency": _repeated("USD", count),
    }
    body = stream(pa.table(columns | memos))
    assert 0.98 * limits.bytes_max < len(body) <= limits.bytes_max, len(body)
    return body


def arrow_with_metadata(name: str, limits: ArrowLimits) -> bytes:
    """Return a batch whose long ids fill the body, and whose dictionaries decode to as much."""
    count = limits.transfers_max
    memos = {f"metadata.{key}": _repeated("x" * 9, count) for key in _KEYS}
    memos["reference"] = _repeated(f"{_EMOJI}xxx", count)
    return _arrow_batch(name, limits, 43, memos)


def arrow_with_references(name: str, limits: ArrowLimits) -> bytes:
    """Return a batch whose body is mostly references, which also become part of the memos."""
    count = limits.transfers_max
    memos = {
        "reference": pa.repeat(_EMOJI + "x" * 116, count),
        "metadata.a": _repeated("x" * 46, count),
    }
    return _arrow_batch(name, limits, 7, memos)


def json_with_metadata(name: str) -> bytes:
    """Return a batch with long memos. One transfer is invalid, so each is parsed separately."""
    count = JSON_BATCH_TRANSFERS_MAX
    transfers = [
        {
            "transaction_id": transaction_id,
            "from_account_id": PAYERS[-1],
            "to_account_id": payee,
            "amount": "1",
            "currency": "USD",
            "metadata": {"a": _EMOJI + "x" * 280},
        }
        for transaction_id, payee in zip(_ids(name, count, 7), _ids("t", count, 5), strict=True)
    ]
    transfers[-1]["amount"] = "0"
    body = orjson.dumps(transfers)
    assert 0.98 * JSON_BATCH_BYTES_MAX < len(body) <= JSON_BATCH_BYTES_MAX, len(body)
    return body
