"""Sends prebuilt batches and single transfers, and checks every outcome.

It uses threads and blocking sockets, which hand a whole body to the kernel without copying it.
"""

import json
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Final, NamedTuple, Self
from urllib.parse import urlsplit
from uuid import uuid4

import numpy as np
import pyarrow as pa

from bench.loads.accounts import CURRENCY
from bench.loads.batches import ARROW
from bench.million.plan import Plan
from bench.million.progress import Progress
from bench.settings import BenchError

SINGLE_ACCOUNTS: Final = ("single-payee", "single-payer")
"""Single transfers move one cent between these, which sort after all accounts of the batches."""

_SINGLE_CONNECTIONS: Final = 64
_PATIENCE_S: Final = 300
"""How long a request is retried while its outcome is unknown."""
_RETRY_PAUSE_S: Final = 0.02
_RETRYABLE: Final = {
    HTTPStatus.TOO_MANY_REQUESTS,
    HTTPStatus.SERVICE_UNAVAILABLE,
    HTTPStatus.GATEWAY_TIMEOUT,
}


class Sent(NamedTuple):
    """The timing of a load."""

    began_s: float
    ended_s: float
    """The last batch's response, on the monotonic clock."""
    singles_ms: list[float]
    """The latency of each single transfer, from the moment at which it was due."""


class Outcomes(NamedTuple):
    """How many transfers of a batch are in each state. The others have been paid just now."""

    pending: int
    replayed: int


def check_outcomes(request: bytes, response: bytes) -> Outcomes:
    """Raise BenchError if a transfer was rejected, or the outcomes are not the request's."""
    sent = pa.ipc.open_stream(request).read_next_batch()
    outcomes = pa.ipc.open_stream(response).read_next_batch()
    if not outcomes["transaction_id"].equals(sent["transaction_id"]):
        raise BenchError("a response does not list the transaction ids of its request")
    status = outcomes["status"]
    indices = status.indices.to_numpy()
    counts = {
        name: int(np.count_nonzero(indices == index))
        for index, name in enumerate(status.dictionary.to_pylist())
    }
    pending = counts.get("pending", 0)
    if rejected := len(sent) - counts.get("completed", 0) - pending:
        codes = ", ".join(outcomes["code"].drop_null().unique().to_pylist())
        raise BenchError(f"{rejected:,} transfers of a batch were rejected: {codes}")
    return Outcomes(pending, outcomes["replayed"].true_count)


class Sender:
    """A wallet's client. Each thread that uses it keeps one connection."""

    def __init__(self, base_url: str) -> None:
        self._address = urlsplit(base_url).netloc
        self._connections: dict[int, HTTPConnection] = {}
        self._is_stopping = threading.Event()
        self.retries: list[str] = []
        """The reason for each request that had to be repeated."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections.values():
            connection.close()

    def send_load(self, plan: Plan, bodies: Sequence[bytes]) -> Sent:
        """Send the batches, and the plan's single transfers beside them.

        Raise BenchError if a request fails or gets no final outcome.
        """
        progress = Progress("transfers", len(bodies) * plan.rows)
        batch_pause_s = plan.rows / plan.rate if plan.rate else 0.0
        has_ended = threading.Event()
        with (
            ThreadPoolExecutor(plan.connections) as connections,
            ThreadPoolExecutor(1) as beside,
        ):
            try:
                began_s = time.monotonic()
                singles = beside.submit(self._send_singles, plan.singles, has_ended)
                batches = [
                    connections.submit(self._send_at, began_s + number * batch_pause_s, body)
                    for number, body in enumerate(bodies)
                ]
                for done, batch in enumerate(as_completed(batches), start=1):
                    batch.result()
                    progress.show(done * plan.rows)
                ended_s = time.monotonic()
                has_ended.set()
                return Sent(began_s, ended_s, singles.result())
            except BaseException:  # also Ctrl-C, which would otherwise wait for the whole load
                self._is_stopping.set()
                has_ended.set()
                raise

    def send_batch(self, body: bytes) -> int:
        """Send a batch until no transfer is pending, and return how many were replays."""
        replayed = 0

        def is_final(response: bytes) -> bool:
            nonlocal replayed
            pending, replayed = check_outcomes(body, response)
            return not pending

        self._post("/wallet/transfers", body, ARROW, is_final)
        return replayed

    def send_single(self) -> None:
        """Pay one cent between SINGLE_ACCOUNTS, and return once the transfer has completed."""
        payee, payer = SINGLE_ACCOUNTS
        transfer = {
            "transaction_id": str(uuid4()),
            "from_account_id": payer,
            "to_account_id": payee,
            "amount": "0.01",
            "currency": CURRENCY,
        }
        self._post(
            "/wallet/transfer",
            json.dumps(transfer).encode(),
            "application/json",
            is_final=lambda response: json.loads(response)["status"] == "completed",
        )

    def _send_at(self, due_s: float, body: bytes) -> None:
        if not self._is_stopping.wait(due_s - time.monotonic()):
            self.send_batch(body)

    def _send_singles(self, per_second: int, has_ended: threading.Event) -> list[float]:
        """Send on a fixed schedule, so that a stall delays every transfer that is due meanwhile."""
        if not per_second:
            return []

        def latency_ms(due_s: float) -> float:
            self.send_single()
            return 1_000 * (time.monotonic() - due_s)

        began_s = time.monotonic()
        singles: list[Future[float]] = []
        with ThreadPoolExecutor(_SINGLE_CONNECTIONS) as connections:
            while True:
                singles.append(connections.submit(latency_ms, began_s + len(singles) / per_second))
                next_due_s = began_s + len(singles) / per_second
                if has_ended.wait(next_due_s - time.monotonic()):
                    return [each.result() for each in singles]

    def _post(
        self, path: str, body: bytes, content_type: str, is_final: Callable[[bytes], bool]
    ) -> None:
        """Repeat a request until `is_final` accepts its response.

        Raise BenchError on an error status that is not retryable, if no response is final in time,
        or if the load is stopped.
        """
        connection = self._connections.setdefault(
            threading.get_ident(), HTTPConnection(self._address, timeout=_PATIENCE_S)
        )
        deadline_s = time.monotonic() + _PATIENCE_S
        reason = "the load was stopped"
        while time.monotonic() < deadline_s and not self._is_stopping.is_set():
            try:
                connection.request("POST", path, body, {"Content-Type": content_type})
                response = connection.getresponse()
                content = response.read()
            except (OSError, HTTPException) as error:
                connection.close()
                reason = type(error).__name__
            else:
                if response.status in _RETRYABLE:
                    reason = f"status {response.status}"
                elif response.status >= HTTPStatus.MULTIPLE_CHOICES:
                    raise BenchError(f"POST {path} returned {response.status}: {content[:500]!r}")
                elif is_final(content):
                    return
                else:
                    reason = "pending"
            self.retries.append(reason)
            time.sleep(_RETRY_PAUSE_S)
        raise BenchError(f"POST {path} got no final outcome: {reason}")
