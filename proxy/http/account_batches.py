"""Batches of accounts: parse and authorise each opening, and respond with an outcome for each."""

import asyncio
from collections.abc import Sequence
from functools import partial

from contracts.limits import BODY_BYTES_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import OpenAccount
from contracts.money import CurrencyLookup
from proxy.access.authorization import check_opening
from proxy.access.identity import Identity
from proxy.http.app import App, Request
from proxy.http.batches import YIELD_INTERVAL, batch_slot, charge, json_outcomes, read_json_batch
from proxy.http.submission import preferences_of
from proxy.http.whole_response import WholeResponse
from proxy.problems import BODY_TOO_LARGE, Problem
from proxy.requests.json_batch import account_id_in, split_items
from proxy.requests.schemas import parse_account_item
from proxy.responses.outcomes import AccountOutcome, account_outcome


async def submit_accounts(app: App, request: Request) -> WholeResponse:
    """Open a batch of accounts, and respond with their outcomes in request order."""
    async with batch_slot(app, request.quota, is_arrow=False):
        body, is_lines = await read_json_batch(app, request)
        items = split_items(body, is_lines=is_lines)
        parsed = await app.gateway.assets.parse_async(partial(_parse_each, items, request.identity))
        openings = [each for each in parsed if isinstance(each, OpenAccount)]
        wait_ms = preferences_of(request.http).wait_ms or WAIT_MS_DEFAULT
        results = iter(await app.gateway.openings.submit(openings, wait_ms))
        outcomes = [
            account_outcome(each.account_id, next(results))
            if isinstance(each, OpenAccount)
            else each
            for each in parsed
        ]
        charge(request.quota, len(outcomes), sum("replayed" in each for each in outcomes))
        return json_outcomes(outcomes, is_lines=is_lines)


async def _parse_each(
    items: Sequence[bytes], identity: Identity, lookup: CurrencyLookup
) -> list[OpenAccount | AccountOutcome]:
    """Return the command for each item, or its rejection if it is invalid or not allowed."""
    parsed = list[OpenAccount | AccountOutcome]()
    for index, item in enumerate(items):
        try:
            parsed.append(_parse(item, identity, lookup))
        except Problem as problem:
            parsed.append(account_outcome(account_id_in(item), problem))
        if not (index % YIELD_INTERVAL and isinstance(parsed[-1], OpenAccount)):
            await asyncio.sleep(0)
    return parsed


def _parse(item: bytes, identity: Identity, lookup: CurrencyLookup) -> OpenAccount:
    if len(item) > BODY_BYTES_MAX:
        raise Problem(BODY_TOO_LARGE)
    command = parse_account_item(item, identity.caller, lookup)
    check_opening(command, identity)
    return command
