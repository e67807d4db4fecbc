"""Tracks in-flight appends. nats-py's own neither time out nor fail when the connection is lost.

Each append's number is the last token of its reply subject. It is settled by whichever comes first:
the server's acknowledgement, its deadline, the loss of the connection, or a leader change on its
stream. A new leader does not acknowledge appends sent to the old one.
"""

import asyncio
from typing import Final

import msgspec
from nats.aio.client import Client
from nats.aio.msg import Msg

from infra.broker.nats.streams import WRONG_LAST_SEQUENCE
from infra.broker.port import AppendRejectedError, AppendTimeoutError, BrokerError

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


class Appends:
    """The appends of one connection, and the inbox for their acknowledgements."""

    def __init__(self, client: Client, *, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._inbox = ""
        self._count = 0
        self._in_flight: dict[int, tuple[str, asyncio.Future[int]]] = {}
        """Number → subject, and future stream sequence."""

    async def start(self) -> None:
        """Subscribe to acknowledgements. The client must be connected."""
        self._inbox = self._client.new_inbox()
        await self._client.subscribe(f"{self._inbox}.*", cb=self._on_reply)

    async def send(
        self, subject: str, data: bytes, expected_last_sequence: int, note: str
    ) -> asyncio.Future[int]:
        """Send an append now, and return a future of its stream sequence."""
        self._count += 1
        number = self._count
        future: asyncio.Future[int] = self._loop.create_future()
        late = AppendTimeoutError(f"no acknowledgement within {self._timeout_s} s")
        timer = self._loop.call_later(self._timeout_s, _settle, future, late)

        def forget(_: asyncio.Future[int]) -> None:
            timer.cancel()
            del self._in_flight[number]

        # Register before sending, because the acknowledgement may arrive during the await.
        self._in_flight[number] = subject, future
        future.add_done_callback(forget)
        headers = {EXPECTED_LAST_SEQUENCE: str(expected_last_sequence)}
        if note:
            headers[NOTE] = note
        try:
            await self._client.publish(
                subject, data, reply=f"{self._inbox}.{number}", headers=headers
            )
        except BaseException:
            future.cancel()
            raise
        return future

    def note_new_leader(self, subject: str) -> None:
        """Time out a stream's in-flight appends unless they are acknowledged soon."""
        lost = AppendTimeoutError("the stream has a new leader, and the old one did not respond")
        for appended_to, future in self._in_flight.values():
            if appended_to == subject:
                self._loop.call_later(_LEADER_CHANGE_GRACE_S, _settle, future, lost)

    def fail_all(self, why: str) -> None:
        """Settle all appends after the connection was lost."""
        for _, future in self._in_flight.values():
            _settle(future, AppendTimeoutError(why))

    async def _on_reply(self, message: Msg) -> None:
        number = int(message.subject.rpartition(".")[2])
        if number in self._in_flight:
            _settle(self._in_flight[number][1], _outcome(message))


def _settle(future: asyncio.Future[int], outcome: int | Exception) -> None:
    if future.done():
        return
    if isinstance(outcome, int):
        future.set_result(outcome)
    else:
        future.set_exception(outcome)


def _outcome(message: Msg) -> int | Exception:
    if not message.data:
        status = (message.headers or {}).get("Status")
        return AppendRejectedError(f"no server currently accepts it (status {status})")
    try:
        response = _DECODER.decode(message.data)
    except msgspec.DecodeError as error:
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
