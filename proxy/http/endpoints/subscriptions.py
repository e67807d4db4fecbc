"""The call that pushes every change of accounts, and takes transfers on the same connection."""

from functools import partial
from typing import Final

from aiohttp import hdrs, web

from contracts.limits import WAIT_MS_DEFAULT
from proxy.access.hosts import is_own_page
from proxy.access.identity import Identity, Scope
from proxy.access.quota import Quota
from proxy.http.app import App, Request
from proxy.http.connection import Connection
from proxy.http.endpoints.endpoint import Endpoint, EndpointGroup, Reply
from proxy.live.messages import (
    ChangeMessage,
    LiveError,
    Pong,
    StateMessage,
    Transferred,
    Unsubscribed,
)
from proxy.live.requests import MESSAGE_BYTES_MAX, Ping, SendTransfer, Subscribe, Unsubscribe
from proxy.live.websocket import HEARTBEAT_S, WebSocketListener
from proxy.problems import INSUFFICIENT_SCOPE, ORIGIN_NOT_ALLOWED, UPGRADE_REQUIRED, Problem
from proxy.requests.json_batch import transaction_id_in
from proxy.requests.schemas import parse_transfer_message
from proxy.responses.outcomes import TransferOutcome, outcome_of, rejection_of

_UPGRADE: Final = (("Upgrade", "websocket"), ("Connection", "Upgrade"))


async def subscribe(app: App, request: Request) -> web.StreamResponse:
    """Watch accounts over WebSocket.

    The client first gets the present state of each account, then every change, once and in order.
    After a disconnection it sends the last sequence that it saw, and gets all changes since. If
    there are too many, or if it reads too slowly, it gets the present state with `conflated: true`.
    It can also send transfers, whose outcomes come in any order. The wallet closes the connection
    with 4008 if the client reads nothing, and with 1001 if the server stops.
    """
    http = request.http
    if hdrs.ORIGIN in http.headers and not is_own_page(http):  # only browsers send it
        raise Problem(ORIGIN_NOT_ALLOWED)
    websocket = web.WebSocketResponse(
        compress=False, max_msg_size=MESSAGE_BYTES_MAX, heartbeat=HEARTBEAT_S
    )
    if http.method != hdrs.METH_GET or not websocket.can_prepare(http).ok:
        raise Problem(UPGRADE_REQUIRED, headers=_UPGRADE)
    await websocket.prepare(http)
    if http.transport is None:
        return websocket
    connection = http.protocol
    assert isinstance(connection, Connection)
    make_transfer = partial(_make_transfer, app, request.quota)
    listener = WebSocketListener(
        http.transport, app.watches, request.identity, request.quota, make_transfer
    )
    connection.listener = listener
    app.watching.add(listener)
    try:
        await listener.serve(websocket)
    finally:
        connection.listener = None
        app.watching.discard(listener)
    return websocket


async def _make_transfer(
    app: App, quota: Quota, message: bytes, identity: Identity
) -> TransferOutcome:
    """Make the transfer in a message, and return its outcome."""
    if Scope.TRANSFER not in identity.scopes:
        return rejection_of(transaction_id_in(message), Problem(INSUFFICIENT_SCOPE))
    try:
        quota.check_rate()
        transfer = parse_transfer_message(message, app.coordination, identity.caller)
        result = await app.gateway.submit(transfer, wait_ms=WAIT_MS_DEFAULT)
    except Problem as problem:
        return rejection_of(transaction_id_in(message), problem)
    return outcome_of(transfer.transaction_id, result)


_FROM_CLIENT: Final = (Subscribe, Unsubscribe, SendTransfer, Ping)
_FROM_WALLET: Final = (StateMessage, ChangeMessage, Unsubscribed, Transferred, Pong, LiveError)

WATCHING: Final = EndpointGroup(
    "Live balances",
    "Watch accounts, and learn of every change within milliseconds.",
    (
        Endpoint(
            "GET",
            "/wallet/subscribe",
            subscribe,
            Scope.READ,
            is_websocket=True,
            replies=(
                Reply(
                    101,
                    "The connection becomes a WebSocket. Its messages are JSON texts. Messages of"
                    " the client have an `op`, and messages of the wallet have a `type`.",
                    (*_FROM_CLIENT, *_FROM_WALLET),
                ),
            ),
        ),
    ),
)
