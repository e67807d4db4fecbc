"""One proxy process as its calls see it, and requests as they get them."""

import asyncio
from collections.abc import Callable, Collection
from functools import partial

from aiohttp import web
from msgspec import Struct, field

from contracts.coordination import Coordination
from infra.runtime.wall_clock import unix_ms
from proxy.access.authentication import Authenticator
from proxy.access.callers import Callers
from proxy.access.identity import Identity
from proxy.access.quota import Quota
from proxy.gateway.gateway import Gateway
from proxy.live.watches import Watches
from proxy.live.websocket import WebSocketListener
from proxy.requests.fields import CHOICES_DEFAULT
from proxy.requests.validation import Values
from proxy.responses.metrics import MetricsSampler


class App(Struct, eq=False):
    """The parts and settings of one proxy process, which all calls share."""

    gateway: Gateway
    watches: Watches
    coordination: Coordination
    """The way of transfers between partitions if the client does not choose one of `choices`."""
    choices: Collection[Coordination] = CHOICES_DEFAULT
    hosts: Collection[str] = ()
    """Host names of the wallet."""
    authenticator: Authenticator = field(default_factory=partial(Authenticator, is_off=True))
    callers: Callers = field(default_factory=Callers)
    connections_max: int = 12_000
    idle_timeout_s: float = 75.0
    """Longest time from connecting, or from the last answer, to the end of the next head."""
    body_timeout_s: float = 10.0
    """Longest time from the head to the end of the body."""
    now_ms: Callable[[], int] = unix_ms
    """The clock, Unix ms."""
    meter: MetricsSampler = field(default_factory=MetricsSampler)
    json_batches: asyncio.Semaphore = field(default_factory=partial(asyncio.Semaphore, 16))
    """Lists of transfers that are read and carried out. Each takes up to 20 MB of memory."""
    arrow_batches: asyncio.Semaphore = field(default_factory=partial(asyncio.Semaphore, 4))
    """The same for Arrow streams, which take up to 80 MB."""
    watching: set[WebSocketListener] = field(default_factory=set)
    """Clients that watch accounts."""
    is_ending: bool = False
    """Whether the process is stopping. Each connection then closes after its next answer."""


class Request(Struct, frozen=True):
    """A request whose client may make the call."""

    http: web.BaseRequest
    values: Values
    """Valid parameters of the path and the query."""
    identity: Identity
    quota: Quota
