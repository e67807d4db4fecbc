"""Rules that say who may make which call on Ann's account, and clients that try every call.

Ann owns the account `ann`. She has paid 7.31 USD from it, and 7.31 USD are left.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple

import aiohttp

from proxy.access.identity import Scope
from proxy.http.endpoints.endpoint import Endpoint
from proxy.http.endpoints.table import ENDPOINTS
from tests.certificates import hang_up

Kind = Literal["ann", "stranger", "bank", "unknown"]

Outcome = int | str
"""A status of success, or the code of an error."""

HIDDEN: Final = "7.31"
"""Ann's amount. No answer to another client may have it in it."""


class Rule(NamedTuple):
    """The scope that a call needs, and its outcome for each kind of client that has it."""

    scope: Scope | None
    ann: Outcome
    stranger: Outcome
    bank: Outcome
    """A client with the scope `every-account`."""
    unknown: Outcome = "unauthenticated"


RULES: Final = {
    "transfer": Rule(Scope.TRANSFER, 201, "not_your_account", 201),
    "transfer_batch": Rule(Scope.TRANSFER, "completed", "not_your_account", "completed"),
    "open_account": Rule(Scope.OPEN, 201, "insufficient_scope", 201),
    "change_account": Rule(Scope.OPERATE, 200, "account_not_found", 200),
    "accounts": Rule(Scope.READ, 200, 200, 200),
    "account": Rule(Scope.READ, 200, "account_not_found", 200),
    "entries": Rule(Scope.READ, 200, "account_not_found", 200),
    "transfers": Rule(Scope.READ, "insufficient_scope", "insufficient_scope", 200),
    "recorded_transfer": Rule(Scope.READ, 200, "transfer_not_visible", 200),
    "subscribe": Rule(Scope.READ, 101, 101, 101),
    "unfinished_transfers": Rule(Scope.MONITOR, "insufficient_scope", "insufficient_scope", 200),
    "status": Rule(Scope.MONITOR, 200, 200, 200),
    "session": Rule(None, 200, 200, 200),
    "sign_in": Rule(None, 200, 200, 200),
    "sign_out": Rule(None, 200, 200, 200, unknown=200),
    "health": Rule(None, 200, 200, 200, unknown=200),
    "readiness": Rule(None, 200, 200, 200, unknown=200),
}
"""One rule for each call. A new call needs one too."""


class Client(NamedTuple):
    """A client of one kind, which sends these headers."""

    kind: Kind
    headers: Mapping[str, str]
    key: str = "no-key"
    scopes: frozenset[Scope] = frozenset(Scope)

    def expected(self) -> dict[str, Outcome]:
        """Return the outcome of each call, by the name of the call."""
        return {name: self._outcome(rule) for name, rule in RULES.items()}

    def _outcome(self, rule: Rule) -> Outcome:
        outcome: Outcome = getattr(rule, self.kind)
        is_missing = self.kind != "unknown" and rule.scope not in {None, *self.scopes}
        return "insufficient_scope" if is_missing else outcome


def with_key(kind: Kind, key: str, *scopes: Scope) -> Client:
    """Return a client that sends a key or token, which has these scopes; all if there are none."""
    return Client(kind, {"Authorization": f"Bearer {key}"}, key, frozenset(scopes or Scope))


async def prepare(session: aiohttp.ClientSession, bank: Client) -> None:
    """Open Ann's account, and pay from it."""
    for account_id, owner, limit in (("issuer", "bank", "1000.00"), ("ann", "ann", "0.00")):
        form = {"currency": "USD", "owner": owner, "overdraft_limit": limit}
        path = f"/wallet/accounts/{account_id}"
        async with session.put(path, json=form, headers=bank.headers) as response:
            assert response.status == 201, await response.text()
    funds = _payment("issuer", "ann") | {"amount": "14.62"}
    for form in (funds, _payment("ann", "issuer")):
        async with session.post("/wallet/transfer", json=form, headers=bank.headers) as response:
            assert response.status == 201, await response.text()


async def try_calls(session: aiohttp.ClientSession, client: Client) -> dict[str, Outcome]:
    """Make every call on Ann's account. Return the outcomes by the names of the calls."""
    outcomes = {}
    for call in ENDPOINTS:
        response = await ask(session, client, call)
        outcomes[call.name] = response.outcome
        if client.kind in {"stranger", "unknown"}:
            assert HIDDEN.encode() not in response.body, call.name
        if call.method == "GET" and call.name != "subscribe":
            head = await ask(session, client, call, method="HEAD")
            assert (head.status, head.body) == (response.status, b""), call.name
    return outcomes


class Response(NamedTuple):
    """Everything that a client learns from an answer, without the date."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes

    @property
    def outcome(self) -> Outcome:
        """The code of an error, or the status. A list has the outcome of its only transfer."""
        if self.body.startswith(b"["):
            [outcome] = json.loads(self.body)
            return str(outcome.get("code", outcome["status"]))
        return self.status if self.status < 300 else str(json.loads(self.body)["code"])

    def about(self, account_id: str, *, instead_of: str) -> Response:
        """Return the same answer about another account."""
        old, new = instead_of.encode(), account_id.encode()
        headers = [(name, value.replace(old, new)) for name, value in self.headers]
        return Response(self.status, headers, self.body.replace(old, new))


async def ask(
    session: aiohttp.ClientSession,
    client: Client,
    call: Endpoint,
    account_id: str = "ann",
    *,
    method: str | None = None,
    query: str = "",
) -> Response:
    """Make a call on an account. Return the answer."""
    path = call.path.format(account_id=account_id, transaction_id="paid") + query
    headers = dict(client.headers)
    if call.name == "subscribe":
        headers |= {
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": "MDEyMzQ1Njc4OWFiY2RlZg==",
        }
    body = _body(call.name, account_id, client.key)
    async with session.request(method or call.method, path, json=body, headers=headers) as response:
        told = [each for each in response.raw_headers if each[0] != b"Date"]
        part = b"" if response.status == 101 else await response.read()
        hang_up(response)
        return Response(response.status, told, part)


def _payment(payer: str, payee: str) -> dict[str, Any]:
    return {
        "from_account_id": payer,
        "to_account_id": payee,
        "amount": HIDDEN,
        "currency": "USD",
        "transaction_id": "paid",
    }


def _body(name: str, account_id: str, key: str) -> dict[str, Any] | list[dict[str, Any]] | None:
    """Return the body of a call. Repeats change nothing."""
    match name:
        case "transfer":
            return _payment(account_id, "issuer")
        case "transfer_batch":
            return [_payment(account_id, "issuer")]
        case "open_account":
            return {"currency": "USD", "owner": "ann"}
        case "change_account":
            return {"status": "open"}
        case "sign_in":
            return {"key": key}
        case _:
            return None
