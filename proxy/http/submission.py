"""Submit client commands, and turn their outcomes into responses."""

from collections.abc import Sequence
from typing import Final, TypeVar

from aiohttp import web

from contracts.assets import Asset
from contracts.coordination import COORDINATION_NAMES, Coordination
from contracts.limits import COMMAND_AGE_MS_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import (
    ChangeAccount,
    ClientCommand,
    DefineAsset,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    CreditStepsQuery,
    CreditStepsResponse,
    EntriesResponse,
    NotFound,
    StepRecord,
    TransferResponse,
)
from contracts.messages.results import Result
from infra.runtime.wall_clock import unix_us
from proxy.gateway.gateway import OneAccountQuery
from proxy.http.app import App, Request
from proxy.http.whole_response import WholeResponse, json_response, problem_response
from proxy.problems import BY_MISSING, BY_REJECTION, Problem
from proxy.requests.fields import COORDINATION_HEADER
from proxy.requests.preferences import Preferences, parse_preferences
from proxy.requests.timestamps import format_timestamp
from proxy.responses.recorded import credited_at
from proxy.responses.representations import (
    AccountOpened,
    AccountState,
    AssetDefinition,
    TransferCompleted,
    account_opened,
    account_pending,
    account_state,
    asset_definition,
    asset_pending,
    transfer_completed,
    transfer_pending,
)
from proxy.responses.timing import Timing

_FINAL_AFTER_MS: Final = COMMAND_AGE_MS_MAX + 3 * WAIT_MS_DEFAULT
"""How long after a 202 the command may still execute.

The proxy resends it for WAIT_MS_DEFAULT, the queue retains it for COMMAND_AGE_MS_MAX, and it may
then wait WAIT_MS_DEFAULT for a locked account. The remainder allows for clock skew.
"""

_WAIT_MS_MIN: Final = 100
"""Long enough for a command to be sent, unless the broker is unreachable."""

_Response = TypeVar("_Response", AccountResponse, EntriesResponse, TransferResponse)


async def query_reader(app: App, query: OneAccountQuery, kind: type[_Response]) -> _Response:
    """Query a reader about an account. Raise Problem if the result is NotFound."""
    response = await app.gateway.query(query)
    if isinstance(response, NotFound):
        missing = BY_MISSING[response.missing]
        where = f"Partition {response.partition} is at sequence {response.sequence}."
        raise Problem(missing, f"{missing.detail} {where}")
    assert isinstance(response, kind)
    return response


async def submit(app: App, request: Request, command: ClientCommand) -> WholeResponse:
    """Submit a command, and respond with its outcome, or with 202 if the wait times out."""
    preferences = preferences_of(request.http)
    wait_ms = WAIT_MS_DEFAULT
    if preferences.wait_ms is not None:
        wait_ms = max(preferences.wait_ms, _WAIT_MS_MIN)
    timing = Timing(unix_us) if preferences.is_timed else None
    result = await app.gateway.submit(command, wait_ms=wait_ms, timing=timing)
    if result is None:
        return _pending(app, command)
    headers = []
    try:
        body = None if result.rejection is not None else await _success_body(app, command, result)
    except Problem:  # the command succeeded, so a 503 would be wrong
        return _pending(app, command)
    if timing is not None:
        headers.append(("Server-Timing", timing.header()))
    if result.duplicate:
        headers.append(("Idempotent-Replayed", "true"))
    if isinstance(command, Transfer):
        headers.append((COORDINATION_HEADER, COORDINATION_NAMES[result.coordination]))
    if result.rejection is not None:
        return problem_response(Problem(BY_REJECTION[result.rejection], headers=headers))
    headers.append(("Location", _location(command)))
    return json_response(200 if isinstance(command, ChangeAccount) else 201, body, headers)


async def credit_steps(app: App, query: CreditStepsQuery) -> Sequence[StepRecord]:
    """Return the steps that the payee's partition took for a transfer."""
    found = await app.gateway.query(query)
    return found.steps if isinstance(found, CreditStepsResponse) else ()


def _pending(app: App, command: ClientCommand) -> WholeResponse:
    final_at = format_timestamp(app.now_ms() + _FINAL_AFTER_MS)
    location = _location(command)
    if isinstance(command, Transfer):
        headers = [("Location", f"{location}?final_at={final_at}")]
        return json_response(202, transfer_pending(command, final_at), headers)
    if isinstance(command, DefineAsset):
        return json_response(202, asset_pending(command, final_at), [("Location", location)])
    assert not isinstance(command, Transaction | PlaceHold | VoidHold), "no endpoint sends these"
    return json_response(202, account_pending(command, final_at), [("Location", location)])


async def _success_body(
    app: App, command: ClientCommand, result: Result
) -> TransferCompleted | AccountOpened | AccountState | AssetDefinition:
    """Return the response body for a successful command."""
    partition = app.gateway.slots.partition_of(command.routing_account_id)
    assert not isinstance(command, Transaction | PlaceHold | VoidHold), "no endpoint sends these"
    match command:
        case Transfer():
            to_partition = partition
            to_sequence: int | None = result.sequence
            if result.coordination is not Coordination.NONE:
                to_partition = app.gateway.slots.partition_of(command.to_account_id)
                to_sequence = result.to_sequence
            if not to_sequence:  # without an outbox, only the payee's partition knows it
                names = (command.to_account_id, command.from_account_id, command.transaction_id)
                steps = await credit_steps(app, CreditStepsQuery(*names, is_paid=True))
                to_sequence = credited_at(steps)
            return transfer_completed(command, result, partition, to_partition, to_sequence)
        case OpenAccount():
            return account_opened(command, result, partition)
        case DefineAsset():
            asset = Asset(command.decimals, result.sequence, result.at_ms)
            return asset_definition(command.code, asset)
        case ChangeAccount():
            query = AccountQuery(
                command.account_id, min_sequence=result.sequence, consistency="stale"
            )
            return account_state(
                command.account_id, await query_reader(app, query, AccountResponse)
            )


def _location(command: ClientCommand) -> str:
    """Return the URL path at which a command's outcome can be retrieved."""
    if isinstance(command, Transfer):
        return f"/wallet/accounts/{command.from_account_id}/transfers/{command.transaction_id}"
    if isinstance(command, DefineAsset):
        return f"/wallet/assets/{command.code}"
    return f"/wallet/accounts/{command.routing_account_id}"


def preferences_of(request: web.BaseRequest) -> Preferences:
    """Parse the request's `Prefer` headers."""
    return parse_preferences(", ".join(request.headers.getall("Prefer", ())))
