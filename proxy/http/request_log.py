"""Request ids, and the log of the requests that an operator may be asked about.

Those are requests that failed (5xx), whose outcome is pending (202), or whose credentials were
rejected (401, 403). A line never holds the URL, the body or any header with a credential.
"""

import asyncio
import itertools
import logging
import re
import secrets
from collections import Counter
from contextvars import Context
from typing import Any, Final

from aiohttp import hdrs, web

from proxy.problems import Problem

_log = logging.getLogger(__name__)

REQUEST_ID_HEADER: Final = "X-Request-Id"

LOGGED_STATUSES: Final = frozenset({202, 401, 403, *range(500, 600)})

_REQUEST_ID: Final = re.compile(r"[A-Za-z0-9_.:+/=-]{1,128}")
"""Fits UUIDs and the ids of common load balancers, and is safe in a header and in a log."""

_ADDRESSES: Final = re.compile(r"[0-9A-Fa-f.:\[\], ]{1,200}")

_DETAIL_LENGTH_MAX: Final = 300
"""The reason why a token was rejected may quote its header, which the client chose."""


class RequestLog:
    """The request ids and the request log of one process.

    It writes `lines_max` lines for each error code in a fixed window of `window_s`, and then the
    number that it suppressed. The codes are a fixed set, so memory is bounded, and a flood of one
    error can't hide another. Tracebacks have the same limit, because a client can repeat a bug.
    """

    def __init__(self, lines_max: int = 100, window_s: float = 60.0) -> None:
        self._prefix = secrets.token_hex(6)
        self._numbers = itertools.count(1)
        self._lines_max = lines_max
        self._window_s = window_s
        self._counts = Counter[tuple[int, str]]()
        """Responses in the current window, by status and code."""
        self._tracebacks = 0

    def new_id(self) -> str:
        """Return an id that no other request has: this process's random prefix, and a counter."""
        return f"{self._prefix}-{next(self._numbers)}"

    def id_of(self, request: web.BaseRequest) -> str:
        """Return the client's own request id if it is well-formed, or else a new one."""
        given = request.headers.get(REQUEST_ID_HEADER)
        return given if given is not None and _REQUEST_ID.fullmatch(given) else self.new_id()

    def record(self, status: int, problem: Problem | None, fields: dict[str, Any]) -> None:
        """Log a response with its fields, unless its code has reached the limit.

        `problem` is None for a 202.
        """
        code = "pending" if problem is None else problem.kind.code
        self._open_window()
        self._counts[status, code] += 1
        if self._counts[status, code] <= self._lines_max:
            detail = "The outcome was not known in time." if problem is None else problem.detail
            _log.warning(
                "A request got %d %s: %s",
                status,
                code,
                detail[:_DETAIL_LENGTH_MAX],
                extra={"fields": {**fields, "status": status, "code": code}},
            )

    def admit_traceback(self) -> bool:
        """Count a traceback, and return whether it is within the limit."""
        self._open_window()
        self._tracebacks += 1
        return self._tracebacks <= self._lines_max

    def _open_window(self) -> None:
        if not (self._counts or self._tracebacks):
            # In an empty context, or the summary would carry this request's id.
            asyncio.get_running_loop().call_later(self._window_s, self.flush, context=Context())

    def flush(self) -> None:
        """End the window, and log how many lines were suppressed in it."""
        for (status, code), count in self._counts.items():
            if (suppressed := count - self._lines_max) > 0:
                _log.warning(
                    "%d more requests got %d %s in the last %g s, and were not logged.",
                    suppressed,
                    status,
                    code,
                    self._window_s,
                    extra={"fields": {"status": status, "code": code, "suppressed": suppressed}},
                )
        self._counts.clear()
        self._tracebacks = 0


def request_fields(request: web.BaseRequest, route: str | None) -> dict[str, Any]:
    """Return the fields that describe a request. `route` is its path template, if it has one."""
    forwarded = ", ".join(request.headers.getall(hdrs.X_FORWARDED_FOR, ()))
    return {
        "method": request.method,
        "route": route,
        "peer": request.remote and request.remote.removeprefix("::ffff:"),  # IPv4 on dual stack
        "forwarded_for": forwarded if _ADDRESSES.fullmatch(forwarded) else None,
    }
