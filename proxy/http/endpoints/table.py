"""The table of all API endpoints."""

from typing import Final

from proxy.http.endpoints.accounts import ACCOUNTS
from proxy.http.endpoints.assets import ASSETS
from proxy.http.endpoints.clock import TESTING
from proxy.http.endpoints.events import EVENTS
from proxy.http.endpoints.health import HEALTH
from proxy.http.endpoints.holds import HOLDS
from proxy.http.endpoints.sessions import SESSIONS
from proxy.http.endpoints.subscriptions import SUBSCRIPTIONS
from proxy.http.endpoints.transfers import TRANSFERS

SECTIONS: Final = (
    ACCOUNTS,
    TRANSFERS,
    HOLDS,
    ASSETS,
    SUBSCRIPTIONS,
    EVENTS,
    HEALTH,
    SESSIONS,
    TESTING,
)
"""In the order of the API reference."""

ENDPOINTS: Final = tuple(endpoint for section in SECTIONS for endpoint in section.endpoints)
