"""Publish-subscribe, request-reply and key-value access on one nats-py connection.

A key-value bucket is a stream whose subjects are its keys (NATS ADR-8). This module uses the stream
API directly, so that a service needs permissions for individual keys only.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
import nats.errors
from nats.aio.subscription import Subscription

from contracts.subjects import WALLET_STREAM, reply_inboxes
from infra.broker.nats.appends import stored_revision
from infra.broker.nats.streams import is_missing, stored_message
from infra.broker.nats.wire import Client, Message, new_token
from infra.broker.port import DisconnectedError, NoResponseError, StoredMessage, SubjectSubscription
from infra.fail_stop import fail_stop

_log = logging.getLogger(__name__)

_API_RETRY_S: Final = 0.5
"""Timeout of one attempt at an API request. A cluster drops requests during an election, so they
are retried to reach the new leader.
"""
_EXPECTED_REVISION: Final = "Nats-Expected-Last-Subject-Sequence"
_TTL: Final = "Nats-TTL"
_NO_RESPONDERS: Final = "503"
"""The status with which NATS replies to a request whose subject has no subscriber."""


class NatsSubscription:
    """See the port."""

    def __init__(self, subscription: Subscription) -> None:
        self._subscription = subscription

    async def end(self) -> None:
        """See the port."""
        with suppress(nats.errors.Error):  # a lost connection delivers nothing anyway
            await self._subscription.unsubscribe()


class NatsMessages:
    """The part of `NatsBroker` that consumes no stream."""

    def __init__(self, client: Client, *, api_timeout_s: float, reconnect_timeout_s: float) -> None:
        self._client = client
        self._api_timeout_s = api_timeout_s
        self._reconnect_timeout_s = reconnect_timeout_s
        self._reconnected = asyncio.Event()
        self._responding: set[asyncio.Task[None]] = set()
        """The running handlers of `serve`. The event loop refers to tasks only weakly."""
        self._closed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._inbox = ""
        self._requests: dict[str, asyncio.Future[Message | None]] = {}
        """The requests in flight, by reply subject. Each gets its response, or None on timeout."""

    async def listen_for_responses(self) -> None:
        """Subscribe to the responses to `request`. The client must be connected."""
        self._inbox = self._client.new_inbox()
        await self._client.listen(
            f"{self._inbox}.*", lambda response: self._resolve(response.subject, response)
        )

    @fail_stop
    def _resolve(self, reply: str, response: Message | None) -> None:
        future = self._requests.get(reply)
        if future is not None and not future.done():
            future.set_result(response)

    @property
    def is_connected(self) -> bool:
        """See the port."""
        return self._client.is_connected

    async def connected(self) -> None:
        """See the port."""
        while not self._client.is_connected:
            self._reconnected.clear()
            await self._reconnected.wait()

    async def _wait_for_reconnect(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(self._reconnect_timeout_s):
                await self.connected()

    async def publish(self, subject: str, data: bytes) -> None:
        """See the port."""
        if self._reconnect_timeout_s:
            await self._wait_for_reconnect()
        try:
            self._client.send(subject, data)
        except nats.errors.Error as error:
            raise DisconnectedError(f"not sent to {subject}: {error!r}") from error

    async def subscribe(
        self, subject: str, handler: Callable[[bytes], None], *, queue: str = ""
    ) -> SubjectSubscription:
        """See the port."""

        def received(message: Message) -> None:
            handler(message.data)

        return NatsSubscription(await self._client.listen(subject, received, queue=queue))

    async def serve(
        self, subject: str, handler: Callable[[bytes], Awaitable[bytes | None]], *, queue: str = ""
    ) -> SubjectSubscription:
        """See the port."""
        inboxes = reply_inboxes(subject)

        async def respond(message: Message) -> None:
            # A client may name any reply subject, even one that the client itself may not publish
            # to. Responding there would lend it our permissions, so respond only to inboxes.
            if not message.reply.startswith(inboxes):
                return
            try:
                data = await handler(message.data)
                if data is not None:
                    self._client.send(message.reply, data)
            except nats.errors.Error as error:
                _log.warning("%s: response not sent: %r", subject, error)
            except Exception:  # noqa: BLE001  # logged with its traceback; the request times out
                _log.exception("%s: the request handler failed", subject)

        def received(message: Message) -> None:
            task = asyncio.create_task(respond(message))
            self._responding.add(task)
            task.add_done_callback(self._responding.discard)

        return NatsSubscription(await self._client.listen(subject, received, queue=queue))

    async def request(
        self,
        subject: str,
        data: bytes,
        *,
        timeout_s: float,
        headers: Mapping[str, str] | None = None,
    ) -> bytes:
        """See the port."""
        if self._reconnect_timeout_s:
            await self._wait_for_reconnect()
        reply = f"{self._inbox}.{new_token()}"
        future: asyncio.Future[Message | None] = self._loop.create_future()
        self._requests[reply] = future
        timer = self._loop.call_later(timeout_s, self._resolve, reply, None)
        try:
            self._client.send(subject, data, reply, headers)
            return _data_of(await future)
        except nats.errors.Error as error:
            raise NoResponseError(f"{subject}: {error!r}") from error
        finally:
            timer.cancel()
            del self._requests[reply]

    async def request_all(self, subject: str, data: bytes, *, timeout_s: float) -> list[bytes]:
        """See the port."""
        if not self._client.is_connected:  # a subscription created now would leak
            raise NoResponseError(f"{subject}: not connected")
        responses: list[bytes] = []

        def received(message: Message) -> None:
            if message.data:
                responses.append(message.data)

        inbox = self._client.new_inbox()
        subscription = await self._client.listen(inbox, received)
        try:
            self._client.send(subject, data, inbox)
            await asyncio.sleep(timeout_s)
        except nats.errors.Error as error:
            raise NoResponseError(f"{subject}: {error!r}") from error
        finally:
            with suppress(nats.errors.Error):
                await subscription.unsubscribe()
        return responses

    async def put(
        self,
        subject: str,
        data: bytes,
        *,
        expected_revision: int | None = None,
        ttl_s: int | None = None,
    ) -> int:
        """See the port."""
        headers = dict[str, str]()
        if expected_revision is not None:
            headers[_EXPECTED_REVISION] = str(expected_revision)
        if ttl_s is not None:
            headers[_TTL] = f"{ttl_s}s"
        response = await self.request(subject, data, timeout_s=self._api_timeout_s, headers=headers)
        return stored_revision(subject, response)

    async def value(self, subject: str) -> StoredMessage | None:
        """See the port."""
        response = await self.api(f"STREAM.MSG.GET.{WALLET_STREAM}", {"last_by_subj": subject})
        return None if is_missing(response) else stored_message(response, subject)

    async def closed(self) -> None:
        """See the port."""
        await self._closed.wait()

    async def api(
        self, verb: str, body: dict[str, Any] | None = None, *, timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Return the decoded response to a JetStream API request, including error responses.

        The request is retried on timeout, so it must be idempotent. It gets as many attempts as fit
        in `timeout_s`, by default the connection's. The attempts are counted, not timed, so a stall
        of this process can't use them up.
        """
        if timeout_s is None:
            timeout_s = self._api_timeout_s
        data = b"" if body is None else msgspec.json.encode(body)
        retry_s = min(timeout_s, _API_RETRY_S)
        attempts_left = int(timeout_s / retry_s)
        while True:
            try:
                response = await self.request(f"$JS.API.{verb}", data, timeout_s=retry_s)
            except NoResponseError as failure:
                attempts_left -= 1
                if not attempts_left or not timed_out(failure):
                    raise
            else:
                decoded: dict[str, Any] = msgspec.json.decode(response)
                return decoded


def timed_out(failure: NoResponseError) -> bool:
    """Return whether a request failed because no response arrived in time."""
    return isinstance(failure.__cause__, TimeoutError)


def had_no_responders(failure: NoResponseError) -> bool:
    """Return whether a request failed because NATS knows no subscriber of its subject."""
    return isinstance(failure.__cause__, nats.errors.NoRespondersError)


def _data_of(response: Message | None) -> bytes:
    """Return a response's data. The errors become the cause of `request`'s NoResponseError."""
    if response is None:
        raise nats.errors.TimeoutError
    if response.status == _NO_RESPONDERS:
        raise nats.errors.NoRespondersError
    return response.data
