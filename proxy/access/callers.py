"""The callers of a proxy process with their quotas, and the connections that have no caller.

A connection belongs to the caller that sent the last valid request on it. When the server is full,
it closes the oldest connection without a valid request to make room for a new one.
"""

from weakref import WeakValueDictionary

from aiohttp import web

from infra.runtime.quotas import Rate
from proxy.access.quota import Limits, Quota


class Callers:
    """The callers of one process, which all have the same limits."""

    def __init__(self, limits: Limits = Limits()) -> None:  # noqa: B008  # it is frozen
        self._limits = limits
        self._rate = Rate(limits.requests_per_s) if limits.requests_per_s else None
        self.anonymous = Quota(None, limits, self._rate)
        self._quotas = WeakValueDictionary[str, Quota]()
        """A quota lives as long as a connection or a request uses it."""
        self.newcomers: dict[web.RequestHandler, None] = {}
        """Connections without a valid request, oldest first."""

    def quota_of(self, name: str | None) -> Quota:
        """Return the quota of a caller."""
        if name is None:
            return self.anonymous
        quota = self._quotas.get(name)
        if quota is None:
            quota = self._quotas[name] = Quota(name, self._limits, self._rate)
        return quota

    def make_room(self) -> bool:
        """Close the newcomer that has waited longest. Return False if there is none."""
        oldest = next(iter(self.newcomers), None)
        if oldest is None:
            return False
        del self.newcomers[oldest]
        if oldest.transport is not None:
            oldest.transport.abort()
        return True
