"""Delivers events as signed HTTP requests (Standard Webhooks, https://www.standardwebhooks.com)."""

import asyncio
import hmac
import logging
import time
from base64 import b64decode, b64encode
from collections.abc import Sequence
from http import HTTPStatus
from random import uniform
from typing import Final

import aiohttp
import msgspec

from ewallet_client.types import Event

_log = logging.getLogger(__name__)

SECRET_PREFIX: Final = "whsec_"  # noqa: S105  # only a prefix
SECRET_BYTES: Final = range(24, 65)

BACKOFF_S_FIRST: Final = 0.5
BACKOFF_S_MAX: Final = 300.0
_RETRY_AFTER_S_MAX: Final = 3_600.0


class EndpointGoneError(Exception):
    """The receiver responded with 410, which asks for no further webhooks."""


def parse_secrets(text: str) -> list[bytes] | None:
    """Return the keys in `whsec_…` secrets that whitespace separates, or None if any is invalid."""
    secrets = text.split()
    try:
        keys = [b64decode(each.removeprefix(SECRET_PREFIX), validate=True) for each in secrets]
    except ValueError:
        return None
    return keys if keys and all(len(key) in SECRET_BYTES for key in keys) else None


def signed_headers(keys: Sequence[bytes], event_id: str, now_s: int, body: bytes) -> dict[str, str]:
    """Return a webhook's headers, with one HMAC-SHA256 signature for each key."""
    content = f"{event_id}.{now_s}.".encode() + body
    signatures = (b64encode(hmac.digest(key, content, "sha256")).decode() for key in keys)
    return {
        "Content-Type": "application/json",
        "webhook-id": event_id,
        "webhook-timestamp": str(now_s),
        "webhook-signature": " ".join(f"v1,{signature}" for signature in signatures),
    }


def retry_delay_s(failures: int, retry_after: str = "") -> float:
    """Return the delay after consecutive failures: exponential backoff with jitter.

    It is at least the seconds in the receiver's `Retry-After`, up to an hour.
    """
    backoff_s: float = min(BACKOFF_S_FIRST * 2 ** min(failures - 1, 32), BACKOFF_S_MAX)
    requested_s = min(float(retry_after), _RETRY_AFTER_S_MAX) if retry_after.isdecimal() else 0
    return max(uniform(0.5, 1.0) * backoff_s, requested_s)  # noqa: S311  # not a secret


class Receiver:
    """The endpoint that gets the webhooks. Its URL may contain a token, so it is never logged."""

    def __init__(self, session: aiohttp.ClientSession, url: str, keys: Sequence[bytes]) -> None:
        self._session = session
        self._url = url
        self._keys = keys

    async def deliver(self, event: Event) -> None:
        """Send an event until the response is 2xx. Raise EndpointGoneError."""
        body, failures = msgspec.json.encode(event), 0
        while failed := await self._attempt(event["id"], body):
            (reason, retry_after), failures = failed, failures + 1
            delay_s = retry_delay_s(failures, retry_after)
            _log.warning(
                "%s (%s) was not delivered: %s. Attempt %d follows in %.1f s",
                *(event["id"], event["type"], reason, failures + 1, delay_s),
            )
            await asyncio.sleep(delay_s)  # backoff
        if failures:
            _log.info("%s was delivered at attempt %d", event["id"], failures + 1)

    async def _attempt(self, event_id: str, body: bytes) -> tuple[str, str] | None:
        """Send one request. If it fails, return the reason and the response's `Retry-After`."""
        headers = signed_headers(self._keys, event_id, int(time.time()), body)
        try:
            async with self._session.post(
                self._url, data=body, headers=headers, allow_redirects=False
            ) as response:
                status, retry_after = response.status, response.headers.get("Retry-After", "")
                await response.content.readany()  # a short body, so the connection can be reused
        except TimeoutError:
            return "the receiver did not respond in time", ""
        except aiohttp.ClientConnectorError as error:
            return str(error), ""
        except aiohttp.ClientError as error:  # its text may include the URL
            return f"the connection failed ({type(error).__name__})", ""
        if status == HTTPStatus.GONE:
            raise EndpointGoneError(event_id)
        is_accepted = HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES
        return None if is_accepted else (f"the receiver responded with {status}", retry_after)
