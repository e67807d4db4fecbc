"""The calls that show how the wallet is."""

from typing import Final

from contracts.messages.queries import UnfinishedAnswer, UnfinishedQuery
from proxy import problems
from proxy.access.identity import Scope
from proxy.access.rights import check_reads_all
from proxy.answers.overview import (
    GatewayStatus,
    Healthy,
    Overview,
    Ready,
    ShownStatus,
    is_ready,
    wallet_overview,
    without_addresses,
)
from proxy.answers.recorded import UnfinishedTransfers, unfinished_list
from proxy.http.app import App, Request
from proxy.http.calls.call import Call, CallGroup, Reply
from proxy.http.responses import WholeResponse, json_response
from proxy.problems import NOT_READY, Problem
from proxy.requests.instants import format_instant
from proxy.requests.parameters import UnfinishedParameters


async def unfinished_transfers(app: App, request: Request) -> WholeResponse:
    """Show the oldest transfers between partitions that have no outcome yet.

    The list is about all accounts, so it also needs the scope `every-account`.
    """
    check_reads_all(request.identity)
    limit = request.values["limit"]
    answers = await app.gateway.ask_everywhere(UnfinishedQuery(limit), UnfinishedAnswer)
    return json_response(200, unfinished_list(answers, limit=limit, now_ms=app.now_ms()))


async def status(app: App, _: Request) -> WholeResponse:
    """Show the writer and the readers of each partition, and how far they are."""
    found = await app.gateway.status()
    now_ms = app.now_ms()
    shown: ShownStatus = {
        **_overview(app, found),
        "at": format_instant(now_ms),
        "pace": app.meter.measure(found.proxies, now_ms),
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


HEALTH: Final = CallGroup(
    "Health",
    "See whether the wallet works, and what waits for what.",
    (
        Call(
            "GET",
            "/wallet/transfers/unfinished",
            unfinished_transfers,
            Scope.MONITOR,
            parameters=UnfinishedParameters,
            replies=(Reply(200, "The oldest ones of all partitions.", (UnfinishedTransfers,)),),
        ),
        Call(
            "GET",
            "/wallet/status",
            status,
            Scope.MONITOR,
            replies=(Reply(200, "The wallet as this proxy sees it.", (ShownStatus,)),),
        ),
        Call("GET", "/healthz", health, replies=(Reply(200, "It runs.", (Healthy,)),)),
        Call(
            "GET",
            "/readyz",
            readiness,
            replies=(Reply(200, "Transfers can be made. `missing` lists other faults.", (Ready,)),),
            problems=(problems.NOT_READY,),
        ),
    ),
)
