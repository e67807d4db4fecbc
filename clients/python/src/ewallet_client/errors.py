"""The client's exceptions.

WalletError
├── RejectedError        the request had no effect, and retrying it unchanged won't help
├── UnavailableError     a query or subscription got no usable response; try again later
└── UnknownOutcomeError  a write may or may not have taken effect; retry it with the same id
"""

from collections.abc import Mapping
from typing import Any

from ewallet_client.types import Problem


class WalletError(Exception):
    """Base class of the client's errors. `str(error)` is a message for people."""

    status: int | None
    """HTTP status of the last response, or None if there was none."""
    problem: Problem | None
    """The problem document (RFC 9457) of that response, if it had one."""
    request_id: str | None
    """The `X-Request-Id` of that response, by which an operator finds it in the wallet's logs."""

    def __init__(
        self,
        message: str,
        *,
        status: int | None = None,
        problem: Problem | None = None,
        request_id: str | None = None,
    ) -> None:
        super().__init__(message)
        self.status = status
        self.problem = problem
        self.request_id = request_id

    @property
    def code(self) -> str | None:
        """The problem's stable error code, such as `insufficient_funds`."""
        return self.problem["code"] if self.problem else None

    @property
    def leg(self) -> int | None:
        """The index in `transfers`, from 0, of the transfer that made a transaction fail."""
        return self.problem.get("leg") if self.problem else None


class RejectedError(WalletError):
    """The wallet rejected the request, or the client did before sending it. Nothing changed."""

    @property
    def is_decided(self) -> bool:
        """Whether the ledger rejected it. If not, an earlier call with this id may have paid."""
        return self.problem is not None and self.problem.get("decided") is True


class UnavailableError(WalletError):
    """The wallet could not be reached, or could not serve the query or subscription."""


class UnknownOutcomeError(WalletError):
    """A write may or may not have taken effect. Send the same request again to find out."""


def invalid_request(detail: str) -> RejectedError:
    """Return the error for input that the client rejects without sending it."""
    problem: Problem = {"code": "invalid_request", "title": "Invalid request", "detail": detail}
    return RejectedError(detail, problem=problem)


def describe_problem(problem: Mapping[str, Any]) -> str:
    """Return a problem document, or the outcome of a rejected transfer, as one line of text."""
    errors = [f"{error['field']} {error['detail']}" for error in problem.get("errors", ())]
    text = "; ".join(errors) or problem.get("detail") or problem.get("title")
    text = text or "The wallet rejected the request"
    if problem.get("leg") is not None and not errors:
        text = f"transfers[{problem['leg']}]: {text}"
    return f"{text} ({problem['code']})" if problem.get("code") else str(text)
