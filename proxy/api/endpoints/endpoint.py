"""Endpoint definitions, and the response descriptions that several endpoints share."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp import web
from msgspec import Struct

from proxy.access.identity import Scope
from proxy.api.coalesced import CoalescedResponse
from proxy.http.app import App, Request
from proxy.http.whole_response import JSON, JSON_LINES
from proxy.problems import ProblemKind
from proxy.requests.parameters import NoParameters

Handler = Callable[[App, Request], Awaitable[web.StreamResponse]]


class OneOf(Struct, frozen=True):
    """A named union of types, which the value of the field `discriminator` tells apart."""

    name: str
    discriminator: str
    kinds: tuple[type, ...]


class Reply(Struct, frozen=True):
    """A success response of an endpoint, as documented in OpenAPI."""

    status: int
    description: str
    kinds: tuple[type | OneOf, ...] = ()
    """Possible types of the JSON body."""
    headers: tuple[str, ...] = ()
    parts: tuple[OneOf, ...] = ()
    """Unions that the schema of the body refers to only by name."""
    content_type: str = JSON


class Endpoint(Struct, frozen=True):
    """A method and path. The handler's docstring appears in the API reference."""

    method: str
    path: str
    handler: Handler
    scope: Scope | None = None
    """The required scope; None for a public endpoint."""
    replies: tuple[Reply, ...] = ()
    other_scope: Scope | None = None
    """A scope that is accepted instead of `scope`. The handler checks what it allows."""
    parameters: type[Struct] = NoParameters
    """Fields that appear in `path` are path parameters. The others are query parameters."""
    ignores_query: bool = False
    """Whether any query is allowed, because links to pages often gain tracking parameters."""
    problems: tuple[ProblemKind, ...] = ()
    """Errors specific to this endpoint, excluding those that any endpoint can return."""
    body: type[Struct] | None = None
    content_type: str = JSON
    """That of the body. With NDJSON, `body` describes one line."""
    is_batch: bool = False
    """Whether the request and response are batches: JSON arrays or NDJSON."""
    takes_arrow: bool = False
    """Whether batches may also be Arrow streams."""
    is_websocket: bool = False
    """Whether the handler lasts as long as the connection, and so doesn't count as in flight."""
    ends_rehearsal: bool = False
    """Whether it keeps a rehearsal, which therefore must not reject it as a write."""
    headers: tuple[str, ...] = ()
    """Names of the request headers that it reads."""
    examples: Mapping[str, Mapping[str, object]] = {}
    """Example bodies by name, which work on a new wallet. If the path contains an account id, the
    name is used as that id.
    """
    operation_id: str = ""
    """The function's name in generated clients, which starts with a verb. The default is the
    handler's name, after `get_` if the method is GET.
    """

    @property
    def name(self) -> str:
        """The name of the handler."""
        return self.handler.__name__

    @property
    def is_write(self) -> bool:
        """Whether it can change the ledger. Lookups and sign-ins use POST, but can't."""
        if self.method == "GET" or self.ends_rehearsal:
            return False
        return self.scope not in {None, Scope.READ}


class EndpointSection(Struct, frozen=True):
    """The endpoints under one heading of the API reference."""

    name: str
    introduction: str
    endpoints: tuple[Endpoint, ...]


CHANGED_HEADERS: Final = ("Location", "Server-Timing")
SUCCESS_HEADERS: Final = (*CHANGED_HEADERS, "Idempotent-Replayed")
PENDING: Final = "Only with `Prefer: wait`: the outcome is not known yet. Retry the same request."
PENDING_HEADERS: Final = ("Location",)
COALESCED: Final = Reply(
    200, "A line for each line of the request.", (CoalescedResponse,), content_type=JSON_LINES
)
