"""The calls with which browsers sign in and out.

A browser exchanges an API key for a cookie that no script can read. The cookie holds the key
itself. So every proxy knows it, and it ends when the key is revoked.
"""

from typing import Annotated, Final, TypedDict

from aiohttp import web
from msgspec import Meta

from contracts.limits import HEADER_BYTES_MAX
from proxy import problems
from proxy.access.authentication import COOKIE
from proxy.access.identity import Identity
from proxy.http.app import App, Request
from proxy.http.bodies import read_body
from proxy.http.endpoints.endpoint import Endpoint, EndpointGroup, Reply
from proxy.http.responses import HeaderLines, WholeResponse, json_response
from proxy.problems import Problem
from proxy.requests.schemas import SignInRequest, parse_sign_in

_COOKIE_BYTES_MAX: Final = 4_096
"""Browsers silently drop larger cookies."""

_TOO_LONG: Final = "This token does not fit in a browser's cookie (4 KB). Sign in with an API key."


class Session(TypedDict):
    """The name and the rights of a client."""

    name: Annotated[str | None, Meta(description="Null if the wallet has no authentication.")]
    scopes: list[str]


async def session(app: App, request: Request) -> WholeResponse:
    """Show who you are and what you may do."""
    return _respond(await app.authenticator.client_of(request.http))


async def sign_in(app: App, request: Request) -> WholeResponse:
    """Sign in with a browser.

    The cookie lasts until the browser ends or the key is revoked. Only pages of the wallet itself
    can use it. Other programs send their key with each request.
    """
    body = await read_body(request.http, timeout_s=app.body_timeout_s, bytes_max=HEADER_BYTES_MAX)
    key = parse_sign_in(body)
    if len(f"{COOKIE}={key}") > _COOKIE_BYTES_MAX:
        raise Problem(problems.BODY_TOO_LARGE, _TOO_LONG)
    identity = await app.authenticator.authenticate(key)
    # Without authentication no key is checked, so this text could hold anything.
    is_checked = not app.authenticator.is_off
    return _respond(identity, [("Set-Cookie", _cookie(request.http, key))] if is_checked else ())


async def sign_out(_: App, request: Request) -> WholeResponse:
    """Sign out with a browser."""
    gone: Session = {"name": None, "scopes": []}
    return json_response(200, gone, [("Set-Cookie", _cookie(request.http, "") + "; Max-Age=0")])


def _respond(identity: Identity, headers: HeaderLines = ()) -> WholeResponse:
    shown: Session = {"name": identity.name, "scopes": sorted(identity.scopes)}
    return json_response(200, shown, headers)


def _cookie(request: web.BaseRequest, value: str) -> str:
    """Return a cookie that lasts until the browser ends, and that only our own pages send."""
    is_secret = request.secure or request.headers.get("X-Forwarded-Proto", "").startswith("https")
    secure = "; Secure" if is_secret else ""
    return f"{COOKIE}={value}; Path=/; HttpOnly; SameSite=Strict{secure}"


SESSIONS: Final = EndpointGroup(
    "Sessions",
    "Browsers sign in to the console with these calls.",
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
