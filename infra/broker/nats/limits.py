"""The timeouts and sizes of a NATS connection and its consumers. Services use the defaults."""

from typing import Final

from msgspec import Struct

API_TIMEOUT_S: Final = 5.0


class ConsumerLimits(Struct, frozen=True, kw_only=True):
    """How much an ordered consumer buffers, and when it replaces its push consumer."""

    buffered_bytes_max: int = 4 * 1_024 * 1_024
    """Unread bytes at which the buffer is full, and applies backpressure."""
    silence_s: float = 1.5
    """A push consumer that sends no heartbeat for this long is replaced."""
    retry_s: float = 0.2
    """Pause after a push consumer could not be created, or after its replica lacked a message."""
    replica_attempts_max: int = 100
    """How many push consumers in a row may lack the same message before the message counts as lost.
    Each one reads a random server's replica, and a replica may need a minute to catch up.
    """
    lag_s: float = 1.0
    """Tolerated lag behind the stream's leader, and the shortest interval between lag checks."""
    lag_check_s_max: float = 8.0
    """The longest interval between lag checks, so that idle partitions don't keep NATS busy."""
    activity_timeout_s: float = 0.25
    """How long a push consumer may take to show activity, if NATS has accepted it but has not
    confirmed its creation. The timeout doubles with each attempt, up to `activity_timeout_s_max`.
    """
    activity_timeout_s_max: float = 8.0


class ProbeLimits(Struct, frozen=True, kw_only=True):
    """How a service looks for a nearer server."""

    start_s: float = 1.0
    """How long the search may delay the service's start."""
    search_s: float = 600.0
    """Pause after a search that found no nearer server."""
    connect_s: float = 30.0
    """How long a probe waits for a paused server, and the longest backoff after a failed probe."""
    response_s: float = 0.5
    """Time limit for one check."""
    check_s: float = 2.0
    """Pause between two checks."""
    checks: int = 3
    """How many checks in a row a server must pass. Losing the connection within `flap_s` of a
    move doubles the number, up to `checks_max`.
    """
    checks_max: int = 16
    flap_s: float = 60.0


class ConnectionLimits(Struct, frozen=True, kw_only=True):
    """How long a connection waits for NATS."""

    connect_timeout_s: float = 10.0
    """Time limit for the first connection, over all servers and attempts."""
    reconnect_pause_s: float = 0.1
    """Pause between two attempts to connect to the same server."""
    api_timeout_s: float = API_TIMEOUT_S
    """Time limit for `put`, and for a JetStream API request whose caller sets none."""
    offer_timeout_s: float = 0.5
    """How long `offer` waits for the stream's acknowledgement."""
    consumer: ConsumerLimits = ConsumerLimits()
    probe: ProbeLimits = ProbeLimits()


DEFAULT_LIMITS: Final = ConnectionLimits()
