"""An open-loop load of the mix: requests are due at fixed times, however long earlier ones take.

Latency counts from when a request was due, so a stall costs every request that it delays. wrk sends
nothing during a stall, and so hides most of it (coordinated omission: Tene, "How NOT to Measure
Latency"). This writes HTTP to plain sockets, because it shares the cores with what it measures.
"""

import asyncio
import math
import random
import re
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, cast
from urllib.parse import urlsplit

import uvloop

from bench.loads.workloads import WORKLOADS
from bench.settings import BenchError

P99_MS_MAX: Final = 100
CONNECTIONS: Final = 256
"""While all are busy, due requests wait in the generator."""
TIMEOUT_MS: Final = 10_000
"""The latency that is recorded for a request that was shed or left pending."""

_MIX: Final = WORKLOADS["mix"].requests
_TICK_S: Final = 0.001
_SILENCE_S_MAX: Final = 60
_CONTENT_LENGTH: Final = re.compile(rb"\r\nContent-Length: (\d+)")
_NOT_SERVED: Final = (b"HTTP/1.1 503", b"HTTP/1.1 504")
_HEADERS: Final = "HTTP/1.1\r\nHost: 127.0.0.1\r\n"


@dataclass(frozen=True)
class Latencies:
    """The result of a load."""

    requests: int
    p50_ms: float
    p99_ms: float
    max_ms: float
    load_cpu_us: float
    """The generator's CPU time per request."""


class Mix:
    """Makes the same requests as `requests.lua`."""

    def __init__(self, ids: Sequence[str], kinds: Sequence[str] = _MIX) -> None:
        self._ids = ids
        self._kinds = kinds
        self._rng = random.Random()  # noqa: S311  # no two loads may share a transaction id

    def next(self) -> tuple[str, bytes]:
        """Return a random request of the mix, after the name of its kind."""
        kind = self._rng.choice(self._kinds)
        return kind, self._request(kind).encode()

    def _request(self, kind: str) -> str:
        account = f"/wallet/accounts/{self._rng.choice(self._ids)}"
        if kind == "balance":
            return f"GET {account} {_HEADERS}\r\n"
        if kind == "history":
            return f"GET {account}/entries?limit=20 {_HEADERS}\r\n"
        amount = self._amount(100, 999)
        if kind == "hold":
            return _with_body(f"PUT {account}/holds/{self._uuid()}", amount)
        payer, payee = self._rng.sample(range(len(self._ids) - 1), 2)  # the last takes the fees
        leg = self._leg(payer, payee, amount)
        key = f'"transaction_id":"{self._uuid()}"'
        if kind == "transfer":
            return _with_body("POST /wallet/transfer", f"{leg},{key}")
        fee = self._leg(payee, -1, self._amount(1, 30))
        return _with_body("POST /wallet/transactions", f'"transfers":[{{{leg}}},{{{fee}}}],{key}')

    def _leg(self, payer: int, payee: int, amount: str) -> str:
        accounts = f'"from_account_id":"{self._ids[payer]}","to_account_id":"{self._ids[payee]}"'
        return f'{accounts},{amount},"currency":"USD"'

    def _amount(self, least_minor: int, most_minor: int) -> str:
        return f'"amount":"{self._rng.randint(least_minor, most_minor) / 100:.2f}"'

    def _uuid(self) -> str:
        text = self._rng.randbytes(16).hex()
        return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def _with_body(target: str, members: str) -> str:
    head = f"{target} {_HEADERS}Content-Type: application/json\r\n"
    return f"{head}Content-Length: {len(members) + 2}\r\n\r\n{{{members}}}"


def _is_expected(kind: str, response: bytes) -> bool:
    if kind == "balance":
        return response.startswith(b"HTTP/1.1 200") and b'"available":"' in response
    if kind == "history":  # only a full page has a token
        return response.startswith(b"HTTP/1.1 200") and b'"next_page_token":"' in response[-100:]
    return response.startswith(b"HTTP/1.1 201") and b"Idempotent-Replayed" not in response


class Schedule:
    """When each request is due, and how long each took. Times are ms since the load began.

    Once over 1 % of the planned requests were slow, the p99 can't be met. With `may_give_up`, the
    load then ends.
    """

    def __init__(self, per_second: int, count: int, *, may_give_up: bool) -> None:
        self._interval_ms = 1_000 / per_second
        self._count = count
        self._slow_left = count // 100 if may_give_up else count
        self._sent = 0
        self.latencies_ms: list[float] = []

    @property
    def is_over(self) -> bool:
        return len(self.latencies_ms) == self._count

    def take(self, now_ms: float) -> float | None:
        """Count the next request as sent, and return when it was due. Return None if none is."""
        due_ms = self._sent * self._interval_ms
        if self._sent == self._count or due_ms > now_ms:
            return None
        self._sent += 1
        return due_ms

    def record(self, latency_ms: float) -> None:
        self.latencies_ms.append(latency_ms)
        self._slow_left -= latency_ms >= P99_MS_MAX
        if self._slow_left < 0:
            self._count = self._sent

    def percentile_ms(self, percent: int) -> float:
        """Return a percentile of the latencies, by the nearest-rank method."""
        rank = math.ceil(len(self.latencies_ms) * percent / 100)
        return sorted(self.latencies_ms)[rank - 1]


class _Connection(asyncio.Protocol):
    """A connection with one request at a time."""

    def __init__(self, on_response: Callable[[_Connection, bytes], None]) -> None:
        self._on_response = on_response
        self._received = b""
        self.kind = ""
        self.due_ms = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, separator, body = self._received.partition(b"\r\n\r\n")
        length = _CONTENT_LENGTH.search(head)
        if separator and length and len(body) >= int(length[1]):
            response = self._received
            self._received = b""
            self._on_response(self, response)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_response(self, f"a closed connection ({exc})".encode())


class _Load:
    """Sends the requests of a schedule."""

    def __init__(self, mix: Mix, schedule: Schedule) -> None:
        self._mix = mix
        self._schedule = schedule
        self._idle = deque[_Connection]()
        self._failure = ""
        self._began_s = 0.0
        self._responded_ms = 0.0

    async def run(self, base_url: str) -> None:
        loop = asyncio.get_running_loop()
        address = urlsplit(base_url)
        transports = []
        try:
            for _ in range(CONNECTIONS):
                transport, connection = await loop.create_connection(
                    lambda: _Connection(self._receive), address.hostname or "", address.port or 80
                )
                transports.append(transport)
                self._idle.append(connection)
            self._began_s = time.perf_counter()
            while not self._schedule.is_over:
                self._send_due()
                await asyncio.sleep(_TICK_S)
                if self._failure:
                    raise BenchError(self._failure)
                if self._now_ms() - self._responded_ms > _SILENCE_S_MAX * 1_000:
                    raise BenchError(f"{base_url} sent no response for {_SILENCE_S_MAX} s")
        finally:
            for transport in transports:
                transport.close()

    def _now_ms(self) -> float:
        return (time.perf_counter() - self._began_s) * 1_000

    def _send_due(self) -> None:
        now_ms = self._now_ms()
        while self._idle and (due_ms := self._schedule.take(now_ms)) is not None:
            connection = self._idle.popleft()
            connection.due_ms = due_ms
            connection.kind, request = self._mix.next()
            connection.transport.write(request)

    def _receive(self, connection: _Connection, response: bytes) -> None:
        self._responded_ms = self._now_ms()
        if _is_expected(connection.kind, response):
            self._schedule.record(self._responded_ms - connection.due_ms)
        elif response.startswith(_NOT_SERVED):
            self._schedule.record(TIMEOUT_MS)
        else:
            self._failure = f"a {connection.kind} request got {response[:800]!r}"
        self._idle.append(connection)


def run_schedule(
    base_url: str, ids: Sequence[str], schedule: Schedule, kinds: Sequence[str] = _MIX
) -> Latencies:
    """Send these kinds of request for random accounts. Raise BenchError on a wrong response."""
    cpu_before_s = time.process_time()
    uvloop.run(_Load(Mix(ids, kinds), schedule).run(base_url))
    cpu_s = time.process_time() - cpu_before_s
    count = len(schedule.latencies_ms)
    return Latencies(
        requests=count,
        p50_ms=schedule.percentile_ms(50),
        p99_ms=schedule.percentile_ms(99),
        max_ms=schedule.percentile_ms(100),
        load_cpu_us=cpu_s * 1e6 / count,
    )
