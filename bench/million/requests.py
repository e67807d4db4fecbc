"""Builds every request of a run in advance, so that sending takes little from the wallet's cores.

No two requests are alike. The Python client encodes them, so an application can send the same ones.
"""

import base64
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import pyarrow as pa

from bench.loads import accounts
from bench.million.plan import Plan
from bench.million.progress import Progress
from ewallet_client._batch_split import split

_ID_LENGTH: Final = 24
_ID_RANDOM_BYTES: Final = 18
"""Base64 turns these into 24 characters, without padding."""
_UUID_LENGTH: Final = 36
_UUID_DASHES: Final = (8, 12, 16, 20)
"""The numbers of hexadecimal digits that precede each dash."""
_AMOUNTS_MINOR: Final = (10_000, 100_000)


@dataclass(frozen=True)
class Requests:
    """The bodies of a run, and their effect."""

    account_ids: list[str]
    """In ascending order."""
    oldest: bytes
    """Precedes the timed requests as a warm-up, and is retried after them."""
    timed: list[bytes]
    net_minor: list[int]
    """Each account's balance after all requests."""


def build_requests(plan: Plan) -> Requests:
    """Return transfers between uniformly random accounts, with random ids and amounts."""
    rng = np.random.default_rng()
    if plan.uuids:
        account_ids = sorted(_random_uuids(rng, plan.accounts).to_pylist())
    else:
        account_ids = sorted(f"acct-{number:07}" for number in range(plan.accounts))
    names = pa.array(account_ids)
    account_column = pa.DictionaryArray.from_arrays if plan.dictionaries else _decoded
    random_ids = _random_uuids if plan.uuids else _random_ids
    currencies = pa.array([accounts.CURRENCY] * plan.rows).dictionary_encode()

    net_minor = np.zeros(plan.accounts, np.int64)
    bodies = []
    progress = Progress("requests built", 1 + plan.request_count)
    for _ in range(1 + plan.request_count):
        payers = rng.integers(0, plan.accounts, plan.rows)
        payees = (payers + rng.integers(1, plan.accounts, plan.rows)) % plan.accounts
        amounts_minor = rng.integers(*_AMOUNTS_MINOR, plan.rows)
        np.subtract.at(net_minor, payers, amounts_minor)
        np.add.at(net_minor, payees, amounts_minor)
        table = pa.table(
            {
                "transaction_id": random_ids(rng, plan.rows),
                "from_account_id": account_column(payers, names),
                "to_account_id": account_column(payees, names),
                "amount_minor": amounts_minor,
                "currency": currencies,
            }
        )
        [batch] = split(table, allow_float_ids=True, batch_size=plan.rows)
        bodies.append(batch.encode())
        progress.show(len(bodies))
    return Requests(account_ids, bodies[0], bodies[1:], net_minor.tolist())


def _decoded(indices: Any, names: Any) -> Any:
    return names.take(indices)


def _random_ids(rng: np.random.Generator, count: int) -> Any:
    """Return ids in which each character is any of 64, independently of the others."""
    return _strings(base64.urlsafe_b64encode(rng.bytes(count * _ID_RANDOM_BYTES)), _ID_LENGTH)


def _random_uuids(rng: np.random.Generator, count: int) -> Any:
    """Return what `str(uuid4())` would, `count` times. Each row of the matrices is one UUID."""
    octets = rng.integers(0, 256, (count, 16), np.uint8)
    octets[:, 6] = octets[:, 6] & 0x0F | 0x40  # the version, as in RFC 9562
    octets[:, 8] = octets[:, 8] & 0x3F | 0x80  # the variant
    digits = np.frombuffer(octets.tobytes().hex().encode(), np.uint8).reshape(count, 32)
    return _strings(np.insert(digits, _UUID_DASHES, ord("-"), axis=1).tobytes(), _UUID_LENGTH)


def _strings(joined: bytes, length: int) -> Any:
    """Cut text into an Arrow array of strings of the same length."""
    offsets = np.arange(0, len(joined) + 1, length, dtype=np.int32)
    count = len(offsets) - 1
    return pa.StringArray.from_buffers(count, pa.py_buffer(offsets), pa.py_buffer(joined))
