"""Session endpoints, with which browsers sign in and out.

A browser exchanges an API key for an HttpOnly cookie. The cookie holds the key itself, so sessions
are stateless: they work on every proxy and end when the key is revoked.
"""

from typing import Annotated, Final, NotRequired, TypedDict

from aiohttp import web
from msgspec import Meta

from contracts.limits import HEADER_BYTES_MAX
from contracts.timestamps import format_timestamp
from proxy import problems
from proxy.access.authentication import COOKIE
from proxy.access.identity import Identity, Scope
from proxy.api.endpoints.endpoint import Endpoint, EndpointSection, Reply
from proxy.http.app import App, Request
from proxy.http.bodies import read_body
from proxy.http.whole_response import HeaderLines, WholeResponse, json_response
from proxy.problems import Problem, RestoreState
from proxy.requests.fields import Timestamp
from proxy.requests.schemas import SignInRequest, parse_sign_in

_COOKIE_BYTES_MAX: Final = 4_096
"""Browsers silently drop larger cookies."""

_TOO_LONG: Final = "This token does not fit in a browser's cookie (4 KB). Sign in with an API key."


class Session(TypedDict):
    """A client's name and scopes."""

    name: Annotated[str | None, Meta(description="Null if the wallet has no authentication.")]
    scopes: list[Annotated[str, Meta(extra_json_schema={"enum": [each.value for each in Scope]})]]
    test_clock: NotRequired[
        Annotated[Timestamp, Meta(description="A test wallet's time. Other wallets omit it.")]
    ]
    restore: NotRequired[RestoreState]
    is_rehearsal: NotRequired[
        Annotated[
            bool,
            Meta(
                description="`true` if the wallet is a restored copy that rejects every write,"
                " until its operator keeps it. Other wallets omit it."
            ),
        ]
    ]


async def session(app: App, request: Request) -> WholeResponse:
    """Retrieve your name and scopes."""
    return await _respond(app, await app.authenticator.identity_of(request.http))


async def sign_in(app: App, request: Request) -> WholeResponse:
    """Sign in from a browser.

    The cookie lasts until the browser closes or the key is revoked, and only the wallet's own pages
    can use it. Other clients send their key with each request.
    """
    body = await read_body(request.http, timeout_s=app.body_timeout_s, bytes_max=HEADER_BYTES_MAX)
    key = parse_sign_in(body)
    if len(f"{COOKIE}={key}") > _COOKIE_BYTES_MAX:
        raise Problem(problems.BODY_TOO_LARGE, _TOO_LONG)
    identity = await app.authenticator.authenticate(key)
    # Without authentication the key is unvalidated input, so it must not go into a header.
    is_checked = not app.authenticator.is_off
    headers = [("Set-Cookie", _cookie(request.http, key))] if is_checked else []
    return await _respond(app, identity, headers)


async def sign_out(_: App, request: Request) -> WholeResponse:
    """Sign out from a browser."""
    signed_out: Session = {"name": None, "scopes": []}
    return json_response(
        200, signed_out, [("Set-Cookie", _cookie(request.http, "") + "; Max-Age=0")]
    )


async def _respond(app: App, identity: Identity, headers: HeaderLines = ()) -> WholeResponse:
    body: Session = {"name": identity.name, "scopes": sorted(identity.scopes)}
    if app.needs_clock:
        await app.learn_clock()
    if app.gateway.clocks.is_test_wallet:
        body["test_clock"] = format_timestamp(app.now_ms())
    if restore := await app.authenticator.restore.current():
        body["restore"] = restore
    if app.authenticator.restore.is_rehearsal:
        body["is_rehearsal"] = True
    return json_response(200, body, headers)


def _cookie(request: web.BaseRequest, value: str) -> str:
    """Return the `Set-Cookie` value for an HttpOnly, same-site session cookie.

    Without `Path`, a browser limits it to the folder of `/session` (RFC 6265, section 5.1.4). So
    under a path prefix, the host's other applications don't receive the key.
    """
    is_https = request.secure or request.headers.get("X-Forwarded-Proto", "").startswith("https")
    secure = "; Secure" if is_https else ""
    return f"{COOKIE}={value}; HttpOnly; SameSite=Strict{secure}"


SESSIONS: Final = EndpointSection(
    "Sessions",
    "Browsers use these endpoints to sign in to the console.",
    (
        Endpoint(
            "GET",
            "/session",
            session,
            replies=(Reply(200, "Your name and your scopes.", (Session,)),),
            problems=(problems.UNAUTHENTICATED,),
        ),
        Endpoint(
            "POST",
            "/session",
            sign_in,
            body=SignInRequest,
            examples={"key": {"key": "ewk_…"}},
            replies=(Reply(200, "Your name and your scopes.", (Session,), ("Set-Cookie",)),),
            problems=(problems.UNAUTHENTICATED,),
        ),
        Endpoint(
            "DELETE",
            "/session",
            sign_out,
            replies=(Reply(200, "The cookie is removed.", (Session,), ("Set-Cookie",)),),
        ),
    ),
)
