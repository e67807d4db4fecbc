"""A load generator that sends Arrow batches. It runs in its own process.

It prints the same result line as `transfers.lua`, so that `wrk.py` can parse it.
"""

import argparse
import asyncio
import json
import math
import time
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
import numpy as np
import pyarrow as pa
import uvloop

ARROW = "application/vnd.apache.arrow.stream"
ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
ID_LENGTH = 24


class Batches:
    """Generates batches of transfers between random accounts of one partition."""

    def __init__(self, accounts: Path, items: int, seed: int) -> None:
        groups = [line.split() for line in accounts.read_text().splitlines()]
        self._groups = [pa.array(group) for group in groups if len(group) > 1]
        self.items = items
        self._rng = np.random.default_rng(seed)

    def body(self) -> bytes:
        """Return an Arrow stream of transfers with fresh random transaction ids."""
        rng, items = self._rng, self.items
        ids = self._groups[rng.integers(len(self._groups))]
        payers = rng.integers(0, len(ids), items)
        payees = (payers + rng.integers(1, len(ids), items)) % len(ids)
        columns = {
            "transaction_id": self._transaction_ids(),
            "from_account_id": ids.take(pa.array(payers)),
            "to_account_id": ids.take(pa.array(payees)),
            "amount_minor": pa.array(rng.integers(100, 1_000, items)),
            "currency": pa.DictionaryArray.from_arrays(np.zeros(items, np.int8), ["USD"]),
        }
        batch = pa.record_batch(columns)
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, batch.schema) as writer:
            writer.write_batch(batch)
        return bytes(sink.getvalue())

    def _transaction_ids(self) -> Any:
        alphabet = np.frombuffer(ALPHABET, np.uint8)
        numbers = np.frombuffer(self._rng.bytes(ID_LENGTH * self.items), np.uint8) & 63
        ends = np.arange(self.items + 1, dtype=np.int32) * ID_LENGTH
        return pa.StringArray.from_buffers(
            self.items, pa.py_buffer(ends), pa.py_buffer(alphabet[numbers])
        )


class Load:
    """Sends batches back to back, or at a given rate of transfers per second.

    Stops after `seconds`, or after `transfers` if that is not 0.
    """

    def __init__(self, batches: Batches, seconds: float, transfers: int, per_second: float) -> None:
        self._batches = batches
        self._seconds = math.inf if transfers else seconds
        self._pause_s = batches.items / per_second if per_second else 0.0
        self._indexes = iter(range(transfers // batches.items)) if transfers else count()
        self._latencies: list[float] = []
        self._rejections: list[str] = []

    async def run(self, url: str, connections: int, headers: dict[str, str]) -> None:
        """Run the load and print the result."""
        began = time.perf_counter()
        headers = {"Content-Type": ARROW, **headers}
        async with aiohttp.ClientSession(url, headers=headers) as session:
            await asyncio.gather(*(self._send(session, began) for _ in range(connections)))
        duration_us = int((time.perf_counter() - began) * 1_000_000)
        p50_us, p99_us = (int(np.percentile(self._latencies, at) * 1_000_000) for at in (50, 99))
        print(
            f"RESULT requests={len(self._latencies)} duration_us={duration_us} p50_us={p50_us}"
            f" p99_us={p99_us} not_201={len(self._rejections)} connect=0 read=0 write=0 timeout=0"
        )
        if self._rejections:
            print(f"REJECTION {self._rejections[0]}")

    async def _send(self, session: aiohttp.ClientSession, began: float) -> None:
        for index in self._indexes:  # shared: each connection takes the next one
            if (now := time.perf_counter()) >= began + self._seconds:
                break
            await asyncio.sleep(max(0.0, began + index * self._pause_s - now))
            body = self._batches.body()
            sent = time.perf_counter()
            async with session.post("/wallet/transfers", data=body) as response:
                content = await response.read()
            self._latencies.append(time.perf_counter() - sent)
            if response.status != 200:
                self._rejections.append(f"{response.status} {content[:500]!r}")
                continue
            statuses = pa.ipc.open_stream(content).read_all()["status"].unique().to_pylist()
            if statuses != ["completed"]:
                self._rejections.append(f"200 {statuses}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url")
    parser.add_argument("accounts", type=Path)
    parser.add_argument("--items", type=int, default=20_000)
    parser.add_argument("--connections", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--transfers", type=int, default=0, help="instead of seconds")
    parser.add_argument("--per-second", type=float, default=0, help="transfers; 0 is no limit")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--headers", type=json.loads, default={})
    given = parser.parse_args()
    batches = Batches(given.accounts, given.items, given.seed)
    load = Load(batches, given.seconds, given.transfers, given.per_second)
    uvloop.run(load.run(given.url, given.connections, given.headers))


if __name__ == "__main__":
    main()
