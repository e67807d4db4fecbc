"""All calls of the API in one table."""

from typing import Final

from proxy.http.endpoints.accounts import ACCOUNTS
from proxy.http.endpoints.health import HEALTH
from proxy.http.endpoints.sessions import SESSIONS
from proxy.http.endpoints.subscriptions import WATCHING
from proxy.http.endpoints.transfers import TRANSFERS

GROUPS: Final = (ACCOUNTS, TRANSFERS, WATCHING, HEALTH, SESSIONS)
"""In the order of the API reference."""

ENDPOINTS: Final = tuple(call for group in GROUPS for call in group.calls)
