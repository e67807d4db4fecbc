"""Tracks in-flight appends. Those of nats-py neither time out nor fail when the connection is lost.

Each append's number is the last token of its reply subject. An append is settled by whichever comes
first: the server's acknowledgement, its deadline, the loss of the connection, or a leader change on
its stream. A new stream leader does not acknowledge appends that were sent to the old one.
"""

import asyncio
from typing import Final

import msgspec

from infra.broker.nats.streams import WRONG_LAST_SEQUENCE
from infra.broker.nats.wire import Client, Message
from infra.broker.port import AppendRejectedError, AppendTimeoutError, BrokerError
from infra.fail_stop import fail_stop

EXPECTED_LAST_SEQUENCE: Final = "Nats-Expected-Last-Sequence"
NOTE: Final = "Note"
"""The header with `NotedMessage.note`."""

_LEADER_CHANGE_GRACE_S: Final = 0.3
"""How long acknowledgements may still be in transit after an election is announced."""


class _Error(msgspec.Struct):
    code: int = 0
    err_code: int = 0
    description: str = ""


class _Acknowledgement(msgspec.Struct):
    seq: int = 0
    error: _Error | None = None


_DECODER: Final = msgspec.json.Decoder(_Acknowledgement)


class _InFlight(msgspec.Struct):
    """An append that is not settled yet."""

    subject: str
    future: asyncio.Future[int]
    """Gets the append's stream sequence, or its error."""
    deadline: asyncio.TimerHandle


class Appends:
    """The appends of one connection, and the inbox for their acknowledgements."""

    def __init__(self, client: Client, *, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._timeout_reason = f"no acknowledgement within {timeout_s} s"
        self._loop = asyncio.get_running_loop()
        self._inbox = ""
        self._count = 0
        self._in_flight: dict[int, _InFlight] = {}
        """By the append's number."""

    async def start(self) -> None:
        """Subscribe to acknowledgements. The client must be connected."""
        self._inbox = self._client.new_inbox()
        await self._client.listen(f"{self._inbox}.*", self._on_reply)

    def send(
        self, subject: str, data: bytes, expected_last_sequence: int, note: str
    ) -> asyncio.Future[int]:
        """Send an append now, and return a future of its stream sequence."""
        self._count += 1
        number = self._count
        headers = {EXPECTED_LAST_SEQUENCE: str(expected_last_sequence)}
        if note:
            headers[NOTE] = note
        self._client.send(subject, data, f"{self._inbox}.{number}", headers)
        future: asyncio.Future[int] = self._loop.create_future()
        timer = self._loop.call_later(self._timeout_s, self._time_out, number, self._timeout_reason)
        self._in_flight[number] = _InFlight(subject, future, timer)
        return future

    def note_new_leader(self, subject: str) -> None:
        """Time out a stream's in-flight appends unless they are acknowledged soon."""
        why = "the stream has a new leader, and the old one did not respond"
        for number, append in self._in_flight.items():
            if append.subject == subject:
                self._loop.call_later(_LEADER_CHANGE_GRACE_S, self._time_out, number, why)

    def fail_all(self, why: str) -> None:
        """Settle all appends after the connection was lost."""
        for number in list(self._in_flight):
            self._time_out(number, why)

    @fail_stop
    def _time_out(self, number: int, why: str) -> None:
        self._settle(number, AppendTimeoutError(why))

    def _on_reply(self, message: Message) -> None:
        _, _, number = message.subject.rpartition(".")
        self._settle(int(number), _outcome(message))

    def _settle(self, number: int, outcome: int | Exception) -> None:
        append = self._in_flight.pop(number, None)
        if append is None:  # already settled, e.g. by its deadline
            return
        append.deadline.cancel()
        future = append.future
        if future.cancelled():
            return
        if isinstance(outcome, int):
            future.set_result(outcome)
        else:
            future.set_exception(outcome)


def _outcome(message: Message) -> int | Exception:
    """Return the stream sequence in the reply to an append, or the error that the caller gets."""
    if not message.data:
        return AppendRejectedError(f"no server currently accepts it (status {message.status})")
    try:
        response = _DECODER.decode(message.data)
    except msgspec.DecodeError as error:  # as after a timeout, the outcome is unknown
        return AppendTimeoutError(f"acknowledgement not understood: {error}")
    if response.error is not None:
        return AppendRejectedError(f"{response.error.description} ({response.error.err_code})")
    return response.seq


def stored_revision(subject: str, response: bytes) -> int:
    """Return the revision at which a bucket stored a key's value.

    Raise AppendRejectedError if the key's revision was not the expected one, and BrokerError for
    other errors.
    """
    try:
        decoded = _DECODER.decode(response)
    except msgspec.DecodeError as error:
        raise AppendTimeoutError(f"{subject}: response not understood: {error}") from error
    if decoded.error is None:
        return decoded.seq
    if decoded.error.err_code == WRONG_LAST_SEQUENCE:
        raise AppendRejectedError(f"{subject}: {decoded.error.description}")
    raise BrokerError(f"{subject} can't be stored now: {decoded.error.description}")
