"""The limits of one proxy's live subscriptions. Each caller's share is in `proxy.access.quota`."""

from typing import Final

from msgspec import Struct

from contracts.limits import ANNOUNCED_ACCOUNTS_MAX, LISTEN_INTERVAL_MS, REPLAY_CHANGES_MAX

MARGIN_UPDATES: Final = 24

SEND_QUEUE_UPDATES_MAX: Final = REPLAY_CHANGES_MAX + MARGIN_UPDATES
"""The longest replay of an account, plus a margin."""


class LiveLimits(Struct, frozen=True, kw_only=True):
    """Sizes and intervals of subscriptions. A proxy uses the defaults."""

    watches_max: int = ANNOUNCED_ACCOUNTS_MAX
    """Subscriptions per process, counting each pair of account and listener."""
    connection_accounts_max: int = 1_000
    """Accounts that one connection may watch."""
    replay_changes_max: int = REPLAY_CHANGES_MAX
    """A listener that has missed more changes of an account gets a conflated state instead."""
    listen_interval_ms: int = LISTEN_INTERVAL_MS
    """How often the proxy tells a partition's readers that it still wants their changes."""
    heartbeat_s: float = 20.0
    """Ping interval. A client that does not respond within half of it is disconnected."""
    send_queue_bytes_max: int = 64 * 1_024
    """High-water mark of a connection's write buffer, at which writing pauses."""
    send_queue_updates_max: int = SEND_QUEUE_UPDATES_MAX
    """Updates that a connection may queue while writing is paused, before they are conflated."""
    stuck_s: float = 10.0
    """A client that reads nothing for this long while data is waiting is disconnected."""


DEFAULT_LIMITS: Final = LiveLimits()
