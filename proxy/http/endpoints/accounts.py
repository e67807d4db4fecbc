"""The calls that open accounts, change them and show them."""

from typing import Final

from contracts.messages.queries import AccountQuery, AccountResponse, EntriesResponse
from proxy import problems
from proxy.access.identity import Scope
from proxy.access.rights import check_change, check_opening, check_reads_all
from proxy.http.app import App, Request
from proxy.http.bodies import read_body
from proxy.http.endpoints.endpoint import (
    CHANGED_HEADERS,
    DONE_HEADERS,
    PENDING,
    PENDING_HEADERS,
    Endpoint,
    EndpointGroup,
    Reply,
)
from proxy.http.responses import WholeResponse, json_response
from proxy.http.submission import ask, submit
from proxy.problems import INVALID_REQUEST, Problem
from proxy.requests.fields import invalid
from proxy.requests.parameters import (
    AccountParameters,
    AccountsParameters,
    EntriesParameters,
    NamedAccount,
    accounts_query,
    entries_query,
)
from proxy.requests.schemas import (
    ChangeAccountRequest,
    OpenAccountRequest,
    parse_account,
    parse_change,
)
from proxy.responses.representations import (
    AccountOpened,
    AccountPage,
    AccountPending,
    AccountState,
    Statement,
    account_list,
    account_state,
    statement,
)


async def open_account(app: App, request: Request) -> WholeResponse:
    """Open an account.

    A repeated request gets the first answer again. An overdraft limit above 0 needs the scope
    `issue`, and another owner than you needs `every-account`.
    """
    body = await read_body(request.http, timeout_s=app.body_timeout_s)
    command = parse_account(request.values["account_id"], body, request.identity.caller)
    check_opening(command, request.identity)
    return await submit(app, request, command)


async def change_account(app: App, request: Request) -> WholeResponse:
    """Change the owner, the overdraft limit or the status of an account.

    Fields that the body leaves out don't change. Another owner than you needs the scope
    `every-account`. Raising the overdraft limit, or changing the owner of an account that has one,
    needs `issue`.
    """
    body = await read_body(request.http, timeout_s=app.body_timeout_s)
    account_id = request.values["account_id"]
    query = AccountQuery(account_id, owner=request.identity.owner)
    known = await ask(app, query, AccountResponse)
    command = parse_change(account_id, body, known, request.identity.caller)
    check_change(command, known, request.identity)
    return await submit(app, request, command)


async def accounts(app: App, request: Request) -> WholeResponse:
    """List accounts in the order of their ids.

    Without the scope `every-account`, the list holds only your own accounts.
    """
    own, wanted = request.identity.owner, request.values["owner"]
    if wanted not in {None, own}:
        check_reads_all(request.identity)
    found = await app.gateway.accounts(accounts_query(request.values, own or wanted))
    prefix = request.values["prefix"] or ""
    found = {each: account for each, account in found.items() if each.startswith(prefix)}
    return json_response(200, account_list(found, request.values["limit"]))


async def account(app: App, request: Request) -> WholeResponse:
    """Show an account, now or at a past moment."""
    query = AccountQuery(**request.values, owner=request.identity.owner)
    if query.at_ms is not None and query.at_sequence is not None:
        raise Problem(INVALID_REQUEST, errors=[invalid("conflicting_fields").of("sequence")])
    response = await ask(app, query, AccountResponse)
    return json_response(200, account_state(query.account_id, response))


async def entries(app: App, request: Request) -> WholeResponse:
    """Show an account's statement, newest entries first."""
    query = entries_query(request.values, request.identity.owner)
    return json_response(200, statement(query, await ask(app, query, EntriesResponse)))


_PAST_QUERIES: Final = (
    problems.ACCOUNT_NOT_FOUND,
    problems.SEQUENCE_NOT_REACHED,
    problems.ACCOUNT_NOT_YET_OPEN,
    problems.TIMESTAMP_IN_FUTURE,
)

ACCOUNTS: Final = EndpointGroup(
    "Accounts",
    "Open the accounts `bank` and `alice` first. Then all other examples work on a new wallet."
    " Money enters the wallet through accounts with an overdraft limit, such as `bank`.",
    (
        Endpoint(
            "PUT",
            "/wallet/accounts/{account_id}",
            open_account,
            Scope.OPEN,
            parameters=NamedAccount,
            body=OpenAccountRequest,
            examples={
                "bank": {"currency": "USD", "overdraft_limit": "1000.00"},
                "alice": {"currency": "USD"},
            },
            headers=("Prefer",),
            replies=(
                Reply(201, "The account is open.", (AccountOpened,), DONE_HEADERS),
                Reply(202, PENDING, (AccountPending,), PENDING_HEADERS),
            ),
            problems=(problems.ACCOUNT_EXISTS,),
        ),
        Endpoint(
            "PATCH",
            "/wallet/accounts/{account_id}",
            change_account,
            Scope.OPERATE,
            parameters=NamedAccount,
            body=ChangeAccountRequest,
            examples={"alice": {"overdraft_limit": "50.00"}},
            headers=("Prefer",),
            replies=(
                Reply(200, "The account after the change.", (AccountState,), CHANGED_HEADERS),
                Reply(202, PENDING, (AccountPending,), PENDING_HEADERS),
            ),
            problems=(
                problems.ACCOUNT_NOT_FOUND,
                problems.NOT_YOUR_ACCOUNT,
                problems.ACCOUNT_CHANGED,
                problems.ACCOUNT_IN_USE,
            ),
        ),
        Endpoint(
            "GET",
            "/wallet/accounts",
            accounts,
            Scope.READ,
            parameters=AccountsParameters,
            replies=(Reply(200, "A page of accounts.", (AccountPage,)),),
        ),
        Endpoint(
            "GET",
            "/wallet/accounts/{account_id}",
            account,
            Scope.READ,
            parameters=AccountParameters,
            replies=(Reply(200, "The account.", (AccountState,)),),
            problems=_PAST_QUERIES,
        ),
        Endpoint(
            "GET",
            "/wallet/accounts/{account_id}/entries",
            entries,
            Scope.READ,
            parameters=EntriesParameters,
            replies=(Reply(200, "A page of entries.", (Statement,)),),
            problems=(*_PAST_QUERIES, problems.HISTORY_REPLACED),
        ),
    ),
)
