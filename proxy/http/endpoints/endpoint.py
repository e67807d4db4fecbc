"""A call of the API, and what several calls have in common."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp import web
from msgspec import Struct

from proxy.access.identity import Scope
from proxy.http.app import App, Request
from proxy.problems import ProblemKind
from proxy.requests.parameters import NoParameters

Handler = Callable[[App, Request], Awaitable[web.StreamResponse]]


class Reply(Struct, frozen=True):
    """A successful answer."""

    status: int
    description: str
    kinds: tuple[type, ...] = ()
    """Types of its JSON body, which is one of them."""
    headers: tuple[str, ...] = ()


class Endpoint(Struct, frozen=True):
    """A method of an address. The name and the docstring of its handler describe it to clients."""

    method: str
    path: str
    handler: Handler
    scope: Scope | None = None
    """The right that a client needs; None for a call that is open to all."""
    replies: tuple[Reply, ...] = ()
    parameters: type[Struct] = NoParameters
    """Fields that the path names are path parameters. All others are query parameters."""
    problems: tuple[ProblemKind, ...] = ()
    """Errors of this call. Those that any call can end in are left out."""
    body: type[Struct] | None = None
    is_batch: bool = False
    """Whether body and answer are lists: JSON arrays, lines of JSON, or Arrow streams."""
    is_websocket: bool = False
    """Whether its handler lasts as long as the connection, and so is not a request in flight."""
    headers: tuple[str, ...] = ()
    """Names of the request headers that it reads."""
    examples: Mapping[str, Mapping[str, str]] = {}
    """Bodies that work on a new wallet, each with a name. If the address has an account in it, the
    name is its id."""

    @property
    def name(self) -> str:
        """Its `operationId`, which generated clients use as the name of a function."""
        return self.handler.__name__


class EndpointGroup(Struct, frozen=True):
    """Calls below one heading of the API reference."""

    name: str
    introduction: str
    calls: tuple[Endpoint, ...]


CHANGED_HEADERS: Final = ("Location", "Server-Timing")
DONE_HEADERS: Final = (*CHANGED_HEADERS, "Idempotent-Replayed")
PENDING: Final = "The outcome is not known yet. Ask for it at the address in `Location`."
PENDING_HEADERS: Final = ("Location",)
