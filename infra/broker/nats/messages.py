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
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from contracts.subjects import REQUESTERS_INBOXES, WALLET_STREAM
from infra.broker.nats.appends import stored_revision
from infra.broker.nats.streams import API_TIMEOUT_S, is_missing, stored_message
from infra.broker.port import DisconnectedError, NoResponseError, StoredMessage, SubjectSubscription

_log = logging.getLogger(__name__)

_API_RETRY_S: Final = 0.5
"""A cluster drops requests during an election, so they are retried to reach the new leader."""
_EXPECTED_REVISION: Final = "Nats-Expected-Last-Subject-Sequence"
_TTL: Final = "Nats-TTL"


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

    def __init__(self, client: Client, *, reconnect_timeout_s: float) -> None:
        self._client = client
        self._reconnect_timeout_s = reconnect_timeout_s
        self._reconnected = asyncio.Event()
        self._responses: set[asyncio.Task[None]] = set()
        self._closed = asyncio.Event()
        self._bug: Exception | None = None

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
            await self._client.publish(subject, data)
        except nats.errors.Error as error:
            raise DisconnectedError(f"not sent to {subject}: {error!r}") from error

    async def subscribe(
        self, subject: str, handler: Callable[[bytes], None], *, queue: str = ""
    ) -> SubjectSubscription:
        """See the port."""

        async def received(message: Msg) -> None:
            try:
                handler(message.data)
            except Exception as bug:  # noqa: BLE001  # nats-py would only call `_on_error`
                self._bug = bug
                self._closed.set()

        return NatsSubscription(await self._client.subscribe(subject, queue=queue, cb=received))

    async def serve(
        self, subject: str, handler: Callable[[bytes], Awaitable[bytes | None]], *, queue: str = ""
    ) -> SubjectSubscription:
        """See the port."""

        async def respond(message: Msg) -> None:
            # NATS lets clients name any reply subject, even one that only this role may publish to.
            if not message.reply.startswith(REQUESTERS_INBOXES):
                return
            try:
                data = await handler(message.data)
                if data is not None:
                    await message.respond(data)
            except nats.errors.Error as error:
                _log.warning("%s: response not sent: %r", subject, error)
            except Exception:  # noqa: BLE001  # logged with its traceback; the request times out
                _log.exception("%s: the request handler failed", subject)

        async def received(message: Msg) -> None:
            task = asyncio.create_task(respond(message))
            self._responses.add(task)
            task.add_done_callback(self._responses.discard)

        return NatsSubscription(await self._client.subscribe(subject, queue=queue, cb=received))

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
        if not self._client.is_connected:  # nats-py would leak a future
            raise NoResponseError(f"{subject}: not connected")
        cancellations = _cancellations()
        try:
            sent = dict(headers) if headers else None  # an empty dict takes bytes too
            response = await self._client.request(subject, data, timeout=timeout_s, headers=sent)
        except (nats.errors.Error, TimeoutError) as error:
            raise NoResponseError(f"{subject}: {error!r}") from error
        if _cancellations() > cancellations:
            # In Python 3.11 the wait may swallow a cancellation (CPython issue 86296).
            raise asyncio.CancelledError
        return response.data

    async def request_all(self, subject: str, data: bytes, *, timeout_s: float) -> list[bytes]:
        """See the port."""
        if not self._client.is_connected:  # a subscription created now would leak
            raise NoResponseError(f"{subject}: not connected")
        responses: list[bytes] = []

        async def received(message: Msg) -> None:
            if message.data:
                responses.append(message.data)

        inbox = self._client.new_inbox()
        subscription = await self._client.subscribe(inbox, cb=received)
        try:
            await self._client.publish(subject, data, reply=inbox)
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
        response = await self.request(subject, data, timeout_s=API_TIMEOUT_S, headers=headers)
        return stored_revision(subject, response)

    async def value(self, subject: str) -> StoredMessage | None:
        """See the port."""
        response = await self.api(f"STREAM.MSG.GET.{WALLET_STREAM}", {"last_by_subj": subject})
        return None if is_missing(response) else stored_message(response, subject)

    async def closed(self) -> None:
        """See the port."""
        await self._closed.wait()
        if self._bug is not None:
            raise self._bug

    async def api(
        self, verb: str, body: dict[str, Any] | None = None, *, timeout_s: float = API_TIMEOUT_S
    ) -> dict[str, Any]:
        """Return the decoded response to a JetStream API request, including error responses.

        The request is retried on timeout, so it must be idempotent. It gets as many attempts as fit
        in `timeout_s`. They are counted, not timed, so a stall of this process can't use them up.
        """
        data = b"" if body is None else msgspec.json.encode(body)
        retry_s = min(timeout_s, _API_RETRY_S)
        attempts_left = int(timeout_s / retry_s)
        while True:
            try:
                response = await self.request(f"$JS.API.{verb}", data, timeout_s=retry_s)
            except NoResponseError as failure:
                attempts_left -= 1
                if not attempts_left or not isinstance(failure.__cause__, TimeoutError):
                    raise
            else:
                decoded: dict[str, Any] = msgspec.json.decode(response)
                return decoded


def _cancellations() -> int:
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()
