"""A real OTLP/HTTP receiver."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span

DEADLINE_S = 60.0


class Collector:
    """What the receiver got. It responds with `status` while `is_responding` is set."""

    def __init__(self) -> None:
        self.url = ""
        self.status = 200
        self.is_responding = threading.Event()
        self.is_responding.set()
        self.bodies: list[bytes] = []
        self.spans: list[Span] = []
        self.resource = Resource()
        self._changed = threading.Condition()

    def receive(self, body: bytes) -> None:
        with self._changed:
            self.bodies.append(body)
            for part in ExportTraceServiceRequest.FromString(body).resource_spans:
                self.resource = part.resource
                self.spans += [span for scope in part.scope_spans for span in scope.spans]
            self._changed.notify_all()

    def trace(self, trace_id: str) -> list[Span]:
        return [span for span in self.spans if span.trace_id.hex() == trace_id]

    def wait(self, condition: Callable[[], object]) -> None:
        with self._changed:
            if not self._changed.wait_for(condition, DEADLINE_S):
                raise TimeoutError(f"the collector has only {[span.name for span in self.spans]}")


def attributes_of(holder: Span | Resource) -> dict[str, Any]:
    return {
        each.key: getattr(each.value, str(each.value.WhichOneof("value")))
        for each in holder.attributes
    }


@contextmanager
def run_collector() -> Iterator[Collector]:
    collector = Collector()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            assert self.path == "/v1/traces"
            collector.receive(self.rfile.read(int(self.headers["Content-Length"])))
            collector.is_responding.wait()
            with suppress(ConnectionError):
                self.send_response_only(collector.status)
                self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        collector.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield collector
        finally:
            collector.is_responding.set()
            server.shutdown()
