"""A load generator that sends Arrow batches. It runs in its own process.

It prints the same result line as `requests.lua`, so that `wrk.py` can parse it, and the net amount
that it moved to each account, so that the balances can be checked.
"""

import argparse
import asyncio
import json
import math
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import uvloop

from bench.loads.hot_accounts import Payments, hot_payments

ARROW = "application/vnd.apache.arrow.stream"
ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
ID_LENGTH = 24
ATTEMPTS_MAX = 10


class Batches:
    """Generates batches of transfers between random accounts, whatever their partitions.

    In a payroll, the first account pays all transfers, and each has a reference of its own. With
    `is_hot`, the transfers are the `hot_payments` of the same seed.
    """

    def __init__(
        self,
        ids: list[str],
        items: int,
        seed: int,
        *,
        is_payroll: bool = False,
        is_hot: bool = False,
    ) -> None:
        self._ids = pa.array(ids)
        self.items = items
        self._rng = np.random.default_rng(seed)
        self._is_payroll = is_payroll
        self._payments = hot_payments(len(ids), items, seed) if is_hot else self._random_payments()
        self.net_minor = np.zeros(len(ids), np.int64)
        """The net amount that all batches so far move to each account."""

    def next(self) -> Any:
        """Return a record batch of transfers with fresh random transaction ids."""
        items, ids = self.items, self._ids
        payers, payees, amounts = next(self._payments)
        np.subtract.at(self.net_minor, payers, amounts)
        np.add.at(self.net_minor, payees, amounts)
        columns = {
            "transaction_id": self._random_texts(),
            "from_account_id": ids.take(pa.array(payers)),
            "to_account_id": ids.take(pa.array(payees)),
            "amount_minor": pa.array(amounts),
            "currency": pa.DictionaryArray.from_arrays(np.zeros(items, np.int8), ["USD"]),
        }
        if self._is_payroll:
            columns["reference"] = self._random_texts()
        return pa.record_batch(columns)

    def _random_payments(self) -> Iterator[Payments]:
        rng, items, ids = self._rng, self.items, self._ids
        while True:
            payers = rng.integers(0, 1 if self._is_payroll else len(ids), items)
            payees = (payers + rng.integers(1, len(ids), items)) % len(ids)
            yield Payments(payers, payees, rng.integers(100, 1_000, items))

    def _random_texts(self) -> Any:
        alphabet = np.frombuffer(ALPHABET, np.uint8)
        numbers = np.frombuffer(self._rng.bytes(ID_LENGTH * self.items), np.uint8) & 63
        ends = np.arange(self.items + 1, dtype=np.int32) * ID_LENGTH
        return pa.StringArray.from_buffers(
            self.items, pa.py_buffer(ends), pa.py_buffer(alphabet[numbers])
        )


class Load:
    """Sends batches back to back.

    Stops after `seconds`, or after `transfers` if that is not 0.
    """

    def __init__(self, batches: Batches, seconds: float, transfers: int) -> None:
        self._batches = batches
        self._seconds = math.inf if transfers else seconds
        self._indexes = iter(range(math.ceil(transfers / batches.items))) if transfers else count()
        self._latencies: list[float] = []
        self._rejections: list[str] = []
        self._bytes = 0

    async def run(self, urls: list[str], connections: int, headers: dict[str, str]) -> None:
        """Run the load, with the connections spread over `urls`, and print the result."""
        began = time.perf_counter()
        async with aiohttp.ClientSession(headers={"Content-Type": ARROW, **headers}) as session:
            await asyncio.gather(
                *(self._send(session, urls[each % len(urls)], began) for each in range(connections))
            )
        duration_us = int((time.perf_counter() - began) * 1_000_000)
        p50_us, p99_us = (int(np.percentile(self._latencies, at) * 1_000_000) for at in (50, 99))
        print(
            f"RESULT requests={len(self._latencies)} duration_us={duration_us} p50_us={p50_us}"
            f" p99_us={p99_us} rejected={len(self._rejections)} connect=0 read=0 write=0 timeout=0"
            f" bytes={self._bytes}"
        )
        print("MOVED", *self._batches.net_minor.tolist())
        if self._rejections:
            print(f"REJECTION {self._rejections[0]}")

    async def _send(self, session: aiohttp.ClientSession, url: str, began: float) -> None:
        for _ in self._indexes:  # shared: each connection takes the next one
            if time.perf_counter() >= began + self._seconds:
                break
            batch = self._batches.next()
            sent = time.perf_counter()
            if failure := await self._complete(session, url, batch):
                self._rejections.append(failure)
            self._latencies.append(time.perf_counter() - sent)

    async def _complete(self, session: aiohttp.ClientSession, url: str, batch: Any) -> str:
        """Send a batch and retry its pending transfers. Return what failed, or an empty string."""
        for _ in range(ATTEMPTS_MAX):
            body = arrow_stream(batch)
            async with session.post(f"{url}/wallet/transfers", data=body) as response:
                content = await response.read()
            self._bytes += len(body) + len(content)
            if response.status != 200:
                return f"{response.status} {content[:500]!r}"
            outcomes = pa.ipc.open_stream(content).read_all()
            statuses = outcomes["status"].unique().to_pylist()
            if "rejected" in statuses:
                return f"200 rejected {outcomes['code'].unique().to_pylist()}"
            if "pending" not in statuses:
                return ""
            batch = batch.filter(pc.equal(outcomes["status"], "pending").combine_chunks())
        return f"200 {len(batch)} transfers are pending after {ATTEMPTS_MAX} attempts"


def arrow_stream(batch: Any) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    return bytes(sink.getvalue())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", help="of one or more proxies, separated by commas")
    parser.add_argument("accounts", type=Path)
    parser.add_argument("--items", type=int, default=20_000)
    parser.add_argument("--connections", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=8)
    parser.add_argument("--transfers", type=int, default=0, help="instead of seconds")
    parser.add_argument("--payroll", type=int, default=0, help="1 for one payer, with references")
    parser.add_argument("--hot", type=int, default=0, help="1 for ten hot accounts")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--headers", type=json.loads, default={})
    given = parser.parse_args()
    ids = given.accounts.read_text().split()
    batches = Batches(
        ids, given.items, given.seed, is_payroll=bool(given.payroll), is_hot=bool(given.hot)
    )
    load = Load(batches, given.seconds, given.transfers)
    uvloop.run(load.run(given.urls.split(","), given.connections, given.headers))


if __name__ == "__main__":
    main()
