"""The calls that show how the wallet is."""

from typing import Final

from contracts.messages.queries import UnfinishedQuery, UnfinishedResponse
from proxy import problems
from proxy.access.identity import Scope
from proxy.access.rights import check_reads_all
from proxy.http.app import App, Request
from proxy.http.endpoints.endpoint import Endpoint, EndpointGroup, Reply
from proxy.http.responses import WholeResponse, json_response
from proxy.problems import NOT_READY, Problem
from proxy.requests.instants import format_instant
from proxy.requests.parameters import UnfinishedParameters
from proxy.responses.overview import (
    GatewayStatus,
    Healthy,
    Overview,
    Ready,
    StatusResponse,
    is_ready,
    wallet_overview,
    without_addresses,
)
from proxy.responses.recorded import UnfinishedTransfers, unfinished_list


async def unfinished_transfers(app: App, request: Request) -> WholeResponse:
    """Show the oldest transfers between partitions that have no outcome yet.

    The list is about all accounts, so it also needs the scope `every-account`.
    """
    check_reads_all(request.identity)
    limit = request.values["limit"]
    responses = await app.gateway.ask_everywhere(UnfinishedQuery(limit), UnfinishedResponse)
    return json_response(200, unfinished_list(responses, limit=limit, now_ms=app.now_ms()))


async def status(app: App, _: Request) -> WholeResponse:
    """Show the writer and the readers of each partition, and how far they are."""
    found = await app.gateway.status()
    now_ms = app.now_ms()
    shown: StatusResponse = {
        **_overview(app, found),
        "at": format_instant(now_ms),
        "metrics": app.meter.measure(found.proxies, now_ms),
    }
    return json_response(200, shown)


async def health(_app: App, _: Request) -> WholeResponse:
    """Say whether this proxy process runs."""
    healthy: Healthy = {"status": "ok"}
    return json_response(200, healthy)


async def readiness(app: App, _: Request) -> WholeResponse:
    """Say whether transfers can be made."""
    overview = _overview(app, await app.gateway.status())
    missing = overview["missing"]
    if not app.authenticator.is_off:
        missing = without_addresses(missing)
    if not is_ready(overview):
        raise Problem(NOT_READY, errors=missing)
    ready: Ready = {"status": "degraded" if missing else "ready", "missing": missing}
    return json_response(200, ready)


def _overview(app: App, found: GatewayStatus) -> Overview:
    overview = wallet_overview(app.gateway.slots.partition_count, found)
    overview["missing"] += app.authenticator.missing()
    return overview


HEALTH: Final = EndpointGroup(
    "Health",
    "See whether the wallet works, and what waits for what.",
    (
        Endpoint(
            "GET",
            "/wallet/transfers/unfinished",
            unfinished_transfers,
            Scope.MONITOR,
            parameters=UnfinishedParameters,
            replies=(Reply(200, "The oldest ones of all partitions.", (UnfinishedTransfers,)),),
        ),
        Endpoint(
            "GET",
            "/wallet/status",
            status,
            Scope.MONITOR,
            replies=(Reply(200, "The wallet as this proxy sees it.", (StatusResponse,)),),
        ),
        Endpoint("GET", "/healthz", health, replies=(Reply(200, "It runs.", (Healthy,)),)),
        Endpoint(
            "GET",
            "/readyz",
            readiness,
            replies=(Reply(200, "Transfers can be made. `missing` lists other faults.", (Ready,)),),
            problems=(problems.NOT_READY,),
        ),
    ),
)
