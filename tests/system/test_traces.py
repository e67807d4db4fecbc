"""Traces of a real wallet, as an OTLP/HTTP collector receives them."""

import json
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse
from itertools import count, pairwise
from typing import Any

import pytest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from contracts.slot_map import SlotMap
from proxy.access.identity import Scope
from proxy.responses.timing import ROUND_TRIPS_MAX
from tests.support.collector import DEADLINE_S, Collector, attributes_of, run_collector
from tests.system.bank import PATIENT, PROTOCOLS
from tests.system.commands import run
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.xdist_group("traced wallet"), pytest.mark.slow]

PARENT = "00f067aa0ba902b7"
DIRECT = ["queue", "decide", "append", "project", "push"]
SETTLED = ["queue", "decide", "append", "project", "settle", "push"]


def account_in(partition: int, name: str) -> str:
    names = (f"{name}-{number}" for number in count())
    return next(each for each in names if SlotMap(2).partition_of(each) == partition)


BANK, NEAR, FAR = account_in(0, "bank"), account_in(0, "near"), account_in(1, "far")


def call(url: str, method: str, path: str, body: Any, headers: dict[str, str]) -> HTTPResponse:
    connection = HTTPConnection(url.removeprefix("http://"), timeout=2 * DEADLINE_S)
    try:
        content = None if body is None else json.dumps(body)
        connection.request(
            method, path, content, {"Content-Type": "application/json"} | PATIENT | headers
        )
        response = connection.getresponse()
        response.read()
        return response
    finally:
        connection.close()


@dataclass
class Traced:
    """A wallet that traces only the requests whose clients ask for it."""

    stack: Stack
    collector: Collector
    key: str

    def send(
        self, method: str, path: str, body: Any = None, **more: str
    ) -> tuple[str, HTTPResponse]:
        trace_id = secrets.token_hex(16)
        headers = {
            "Authorization": f"Bearer {self.key}",
            "traceparent": f"00-{trace_id}-{PARENT}-01",
        }
        more = {name.replace("_", "-"): value for name, value in more.items()}
        return trace_id, call(self.stack.url, method, path, body, headers | more)

    def spans(self, trace_id: str) -> list[Span]:
        """Return all spans of a trace. They are exported in order, so a later trace ends them."""
        later, _ = self.send("GET", "/wallet/assets")
        self.collector.wait(lambda: self.collector.trace(later))
        return self.collector.trace(trace_id)

    def stages(self, method: str, path: str, body: Any, **headers: str) -> list[list[str]]:
        """Return the stages of each round trip of a request, after checking that they tile it."""
        trace_id, response = self.send(method, path, body, **headers)
        assert response.status in {200, 201}
        server, *spans = self.spans(trace_id)
        found = []
        for trip in children(server, spans):
            assert server.start_time_unix_nano <= trip.start_time_unix_nano
            assert trip.end_time_unix_nano <= server.end_time_unix_nano
            stages = children(trip, spans)
            assert stages, spans
            assert stages[0].start_time_unix_nano == trip.start_time_unix_nano
            assert stages[-1].end_time_unix_nano == trip.end_time_unix_nano
            assert all(a.end_time_unix_nano == b.start_time_unix_nano for a, b in pairwise(stages))
            found.append([each.name for each in stages if each.name != "resend"])
        return found


def children(parent: Span, spans: list[Span]) -> list[Span]:
    return [span for span in spans if span.parent_span_id == parent.span_id]


def leg(payee: str, payer: str = BANK, amount: str = "1.00") -> dict[str, str]:
    return {"from_account_id": payer, "to_account_id": payee, "amount": amount, "currency": "USD"}


def transfer(payee: str, payer: str = BANK, amount: str = "1.00") -> dict[str, str]:
    return leg(payee, payer, amount) | {"transaction_id": secrets.token_hex(8)}


def create_key(stack: Stack, name: str, *scopes: Scope) -> str:
    made = run(
        "keys", "create", name, "--data-dir", stack.data, *(f"--scope={it}" for it in scopes)
    )
    assert made.returncode == 0, made.stderr
    return made.stdout.strip()


@pytest.fixture(scope="module")
def traced(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traced]:
    with run_collector() as collector:
        stack = Stack(
            tmp_path_factory.mktemp("traced") / "wallet",
            EWALLET_AUTH="1",
            EWALLET_PARTITIONS="2",
            EWALLET_COORDINATION_CHOICES=",".join(PROTOCOLS),
            EWALLET_LOG_FORMAT="json",
            OTEL_EXPORTER_OTLP_ENDPOINT=collector.url,
            OTEL_TRACES_SAMPLER_ARG="0",
            OTEL_BSP_SCHEDULE_DELAY="20",
        )
        try:
            wallet = Traced(stack.start(), collector, create_key(stack, "bank", *Scope))
            for account_id, limit in ((BANK, "1000.00"), (NEAR, "0"), (FAR, "0")):
                body = {"currency": "USD", "overdraft_limit": limit}
                assert wallet.send("PUT", f"/wallet/accounts/{account_id}", body)[1].status == 201
            yield wallet
            stack.stop()
        finally:
            stack.end()


def test_a_transfer_continues_the_clients_trace(traced: Traced) -> None:
    trace_id, response = traced.send("POST", "/wallet/transfer", transfer(NEAR), tracestate="a=b")
    server, wallet, *_ = traced.spans(trace_id)
    assert (server.name, server.kind) == ("POST /wallet/transfer", Span.SPAN_KIND_SERVER)
    assert (server.parent_span_id.hex(), server.trace_state) == (PARENT, "a=b")
    assert attributes_of(server) == {
        "http.request.method": "POST",
        "http.route": "/wallet/transfer",
        "http.response.status_code": 201,
        "url.scheme": "http",
        "ewallet.request_id": response.headers["X-Request-Id"],
    }
    assert attributes_of(wallet) == {"ewallet.partition": 0, "ewallet.commands": 1}
    assert attributes_of(traced.collector.resource)["service.name"] == "ewallet"


def test_a_transfer_and_its_retry_each_pass_queue_writer_journal_and_reader(traced: Traced) -> None:
    body = transfer(NEAR)
    for _ in range(2):
        assert traced.stages("POST", "/wallet/transfer", body) == [DIRECT]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_cross_partition_transfer_also_settles(traced: Traced, protocol: str) -> None:
    found = traced.stages("POST", "/wallet/transfer", transfer(FAR), Wallet_Coordination=protocol)
    assert found == [SETTLED]


def test_transactions_and_holds_have_stages(traced: Traced) -> None:
    hold = f"/wallet/accounts/{BANK}/holds/ride"
    assert traced.stages("PUT", hold, {"amount": "5.00"}) == [DIRECT]
    body = {"transaction_id": "fare", "hold_id": "ride", "transfers": [leg(NEAR), leg(FAR)]}
    assert traced.stages("POST", "/wallet/transactions", body) == [SETTLED]


def test_a_batch_has_a_round_trip_per_frame_not_per_transfer(traced: Traced) -> None:
    for payee, expected in ((NEAR, DIRECT), (FAR, SETTLED)):
        batch = [transfer(payee, amount="0.01") for _ in range(300)]
        assert traced.stages("POST", "/wallet/transfers", batch) == [expected]


def test_a_coalesced_transfer_has_the_stages_of_a_single_one(traced: Traced) -> None:
    lines = {"Content-Type": "application/x-ndjson"}
    assert traced.stages("POST", "/wallet/transfer/coalesced", transfer(NEAR), **lines) == [DIRECT]


def test_a_batch_of_many_frames_has_a_bounded_trace(traced: Traced) -> None:
    """Each transfer spends what the one before it brought from the other partition."""
    pair = account_in(0, "ping"), account_in(1, "pong")
    for account_id in pair:
        traced.send("PUT", f"/wallet/accounts/{account_id}", {"currency": "USD"})
    traced.send("POST", "/wallet/transfer", transfer(pair[0]))
    chain = [transfer(pair[1 - at % 2], pair[at % 2]) for at in range(2 * ROUND_TRIPS_MAX)]
    assert len(traced.stages("POST", "/wallet/transfers", chain)) == ROUND_TRIPS_MAX


def test_clients_without_a_valid_key_cannot_force_a_trace(traced: Traced) -> None:
    for path, status in (("/healthz", 200), ("/wallet/assets", 401), ("/nowhere", 404)):
        trace_id, response = traced.send("GET", path, Authorization="Bearer wrong")
        assert (response.status, traced.spans(trace_id)) == (status, [])


def test_log_lines_have_the_trace_id_and_spans_have_no_secrets(traced: Traced) -> None:
    key = create_key(traced.stack, "stranger", Scope.TRANSFER)
    trace_id, response = traced.send(
        "POST", "/wallet/transfer", transfer(NEAR), Authorization=f"Bearer {key}"
    )
    assert response.status == 403
    assert attributes_of(traced.spans(trace_id)[0])["ewallet.error_code"] == "account_not_owned"
    log = (traced.stack.data / "logs" / "proxy-1.log").read_text()
    (line,) = (json.loads(line) for line in log.splitlines() if trace_id in line)
    assert (line["trace_id"], line["request_id"]) == (trace_id, response.headers["X-Request-Id"])

    trace_id, _ = traced.send("GET", f"/wallet/accounts/{BANK}?token=private")
    assert [span.name for span in traced.spans(trace_id)] == ["GET /wallet/accounts/{account_id}"]
    for secret in (key, traced.key, "private", BANK):
        assert secret.encode() not in b"".join(traced.collector.bodies)


def test_requests_are_sampled_by_ratio_and_flushed_at_shutdown(stack: Stack) -> None:
    with run_collector() as collector:
        stack.configure(
            OTEL_EXPORTER_OTLP_ENDPOINT=collector.url,
            OTEL_TRACES_SAMPLER_ARG="1",
            OTEL_BSP_SCHEDULE_DELAY="3600000",
            OTEL_SERVICE_NAME="payments",
        ).start()
        call(stack.url, "GET", "/healthz", None, {"traceparent": "malformed"})
        call(stack.url, "PROPFIND", "/private", None, {})
        assert not collector.spans
        stack.stop()
        collector.wait(lambda: collector.spans)
    found = [(span.name, span.parent_span_id) for span in collector.spans]
    assert found == [("GET /healthz", b""), ("HTTP", b"")]
    assert attributes_of(collector.resource)["service.name"] == "payments"
