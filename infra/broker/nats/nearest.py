"""Keeps a service on the nearest NATS server that works.

Every message of a service crosses the link to its server, so a server in another zone adds round
trips to each request. A service whose server may not be the nearest therefore opens a *probe* to
each other server, and moves to one that is clearly nearer.

A paused or isolated server still accepts connections, so a probe also checks that a stream's leader
responds through it. A probe logs in like any client, and stays connected for all its checks. Bare
TCP connections would each leave a handshake error in a TLS server's log.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, Final

import nats.errors

from contracts.subjects import SLOT_MAP_SUBJECT, WALLET_STREAM
from infra.broker.nats.limits import ProbeLimits
from infra.broker.nats.messages import NatsMessages
from infra.broker.nats.streams import is_missing
from infra.broker.nats.wire import Client, run_with_timeout
from infra.broker.port import BrokerError

PROBE_PREFIX: Final = "probe of "
"""Begins the name of a probe's connection."""

Distance = Callable[[Client], float | None]
"""Returns the round-trip time to a client's server in seconds, or None if it is unknown."""

_RATIO_MIN: Final = 1.5
_GAIN_S_MIN: Final = 0.000_2


def is_nearer(other_s: float, current_s: float) -> bool:
    """Return whether a round trip is so much shorter than the current one that a move pays.

    >>> is_nearer(0.000_1, 0.001)  # another zone
    True
    >>> is_nearer(0.000_02, 0.000_2)  # the same zone
    False
    >>> is_nearer(0.015, 0.020)  # both far away
    False
    """
    return _RATIO_MIN * other_s + _GAIN_S_MIN < current_s


class NearestServer:
    """Searches for a nearer server than a client's, and moves the client there."""

    def __init__(
        self,
        client: Client,
        servers: Sequence[str],
        log_in: Callable[..., Coroutine[Any, Any, None]],
        *,
        role: str,
        distance: Distance,
        limits: ProbeLimits,
    ) -> None:
        """`log_in` is `Client.connect`, with the name and the credentials for probes."""
        self._client = client
        self._servers = servers
        self._log_in = log_in
        self._role = role
        self._distance = distance
        self._limits = limits
        self._checks = limits.checks
        """How many checks in a row the last move required."""
        self._moved_s = -inf
        """Monotonic time of the last move."""

    async def move_at_start(self) -> None:
        """Begin a move if one pays. Nothing is in flight yet, so one check is enough."""
        server = None
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.start_s):
                server = await self._search(self._distance(self._client), checks=1)
        if server is not None:
            await self._client.move_to(server)

    async def move_when_possible(self) -> None:
        """Return once a move has begun. Cancel this if the client loses its connection."""
        current_s = self._distance(self._client)
        checks = self._limits.checks
        # Flap damping (RFC 2439): a move loses the messages in flight, so a server that keeps
        # dropping its clients has to work for longer each time.
        if monotonic() - self._moved_s < self._limits.flap_s:
            checks = min(2 * self._checks, self._limits.checks_max)
        server = await self._search(current_s, checks)
        while server is None:
            await asyncio.sleep(self._limits.search_s)
            server = await self._search(current_s, checks)
        self._checks = checks
        self._moved_s = monotonic()
        await self._client.move_to(server)

    async def _search(self, current_s: float | None, checks: int) -> str | None:
        """Return the first server that works and is nearer, or None if all work and none is."""
        if current_s is None or not is_nearer(0, current_s):
            return None

        async def if_nearer(server: str) -> str | None:
            other_s = await self._distance_once_working(server, checks)
            # `current_s` rests on the connection's first few packets, which may all have been slow.
            latest_s = self._distance(self._client) or current_s
            return server if is_nearer(other_s, min(current_s, latest_s)) else None

        others = [each for each in self._servers if not self._client.is_at(each)]
        probes = [asyncio.create_task(if_nearer(each)) for each in others]
        try:
            for finished in asyncio.as_completed(probes):
                if server := await finished:
                    return server
            return None
        finally:
            for probe in probes:
                probe.cancel()
            await asyncio.gather(*probes, return_exceptions=True)

    async def _distance_once_working(self, server: str, checks: int) -> float:
        """Probe a server until it works. Back off, because the server may log each failure."""
        pause_s = self._limits.check_s
        while True:
            probe = Client()
            try:
                with suppress(OSError, nats.errors.Error):
                    await self._connect(probe, server)
                    await self._await_checks(probe, checks)
                    distance_s = self._distance(probe)
                    return inf if distance_s is None else distance_s
            finally:
                await asyncio.shield(probe.close())
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, self._limits.connect_s)

    async def _connect(self, probe: Client, server: str) -> None:
        """Connect a probe. nats-py retries by itself for as long as the server doesn't listen."""
        connecting = self._log_in(
            probe,
            [server],
            allow_reconnect=False,
            reconnect_time_wait=self._limits.check_s,
            connect_timeout=self._limits.connect_s,
            error_cb=_ignore,
        )
        await run_with_timeout(None, connecting)

    async def _await_checks(self, probe: Client, checks: int) -> None:
        """Wait until this many checks in a row have passed. Raise if the connection ends first."""
        messages = NatsMessages(probe, api_timeout_s=self._limits.response_s, reconnect_timeout_s=0)
        await messages.listen_for_responses()
        passed = 0
        while probe.is_connected:
            passed = passed + 1 if await self._reaches_leader(messages) else 0
            if passed == checks:
                return
            await asyncio.sleep(self._limits.check_s)
        raise nats.errors.ConnectionClosedError

    async def _reaches_leader(self, messages: NatsMessages) -> bool:
        """Return whether the leader of the wallet's stream responds, or that of an empty cluster.

        Proxies may only read the stream, and readers may only ask about it.
        """
        try:
            if self._role == "proxy":
                await messages.value(SLOT_MAP_SUBJECT)
                return True
            response = await messages.api(f"STREAM.INFO.{WALLET_STREAM}")
        except BrokerError:
            return False
        return is_missing(response) or bool(response.get("cluster", {}).get("leader_since"))


async def _ignore(error: Exception) -> None:
    error.__traceback__ = None  # after a failed connection, the traceback is a reference cycle
