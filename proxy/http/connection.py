"""A client's connection: aiohttp's protocol, which answers faults with problem documents."""

from http import HTTPStatus
from typing import Any, Final

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from proxy.http.app import App
from proxy.http.responses import WholeResponse, problem_response
from proxy.live.websocket import WebSocketListener
from proxy.problems import HEAD_TOO_LARGE, INTERNAL_ERROR, MALFORMED_HTTP, Problem

_LAST: Final = {MALFORMED_HTTP, HEAD_TOO_LARGE, INTERNAL_ERROR}
"""After these problems the connection closes, because the next request can't be found."""


class Connection(web.RequestHandler):
    """A connection. It belongs to the caller that sent the last valid request on it."""

    __slots__ = ("app", "caller", "is_new", "listener", "rate_lines")

    def __init__(self, server: web.Server, app: App, **options: Any) -> None:
        super().__init__(server, **options)
        self.app = app
        self.listener: WebSocketListener | None = None
        """The client that watches accounts over this connection."""
        self.caller: str | None = None
        self.is_new = True
        """Whether no request over it was let in yet."""
        self.rate_lines = b""
        """Header lines that tell the client its rate. The next answer has them."""

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send an answer. If the server is stopping, it is the last one of its connection."""
        if self.app.is_ending:
            resp.force_close()
        if self.rate_lines and isinstance(resp, WholeResponse):
            resp.add_lines(self.rate_lines)
            self.rate_lines = b""
        return await super().finish_response(request, resp, start_time)

    def pause_writing(self) -> None:
        """Pause the listener, because the client does not read fast enough."""
        super().pause_writing()
        if self.listener is not None:
            self.listener.outbox.pause()

    def resume_writing(self) -> None:
        """Resume the listener, because the client has read what was written."""
        super().resume_writing()
        if self.listener is not None:
            self.listener.outbox.resume()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Cancel a read whose client has left. Requests that change the wallet are completed."""
        request, task = self._current_request, self._task_handler
        super().connection_lost(exc)
        if self.listener is not None:
            self.listener.close()
        elif task is not None and request is not None and request.method == "GET":
            task.cancel()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,  # noqa: ARG002 # aiohttp's text for its own page
    ) -> web.StreamResponse:
        """Return the answer to an unreadable request (status 400) or to a handler's exception."""
        if isinstance(exc, ConnectionError) or request.writer.output_size > 0:
            raise ConnectionError("the client can't get an answer any longer") from exc
        if isinstance(exc, Problem):
            problem = exc
        elif status == HTTPStatus.BAD_REQUEST:  # clients can't fill the log with these
            problem = Problem(HEAD_TOO_LARGE if isinstance(exc, LineTooLong) else MALFORMED_HTTP)
        else:
            self.log_exception("A request got 500 because of a bug. Report it.", exc_info=exc)
            problem = Problem(INTERNAL_ERROR)
        response = problem_response(problem)
        if problem.kind in _LAST:
            response.force_close()
        return response
