"""API keys, and the list of them that every proxy knows.

A key looks like `ewk_<key id>_<secret>`. The list is one value in the broker, which holds only
hashes. A secret has 256 random bits, so it can't be guessed, and a fast hash is enough.
"""

from collections.abc import Callable, Iterable
from hashlib import sha256
from typing import Final

import msgspec
from msgspec import Struct

from contracts.messages.frames import UNREADABLE
from contracts.subjects import API_KEYS_SUBJECT
from infra.broker.port import (
    AppendRejectedError,
    Broker,
    BrokerError,
    FatalBrokerError,
    NoResponseError,
)
from proxy.access.identity import Identity, Scope, identify

KEY_PREFIX: Final = "ewk_"
"""Distinguishes keys from tokens, and lets scanners find keys that were published by mistake."""

KEYS_MAX: Final = 1_000
"""Every proxy reads the whole list every few seconds."""

_TRIES: Final = 10

_UNCONFIRMED: Final = (
    "The NATS servers did not confirm the change. Look at `ewallet keys list`, and try again."
)


class ApiKey(Struct, frozen=True):
    """A key as it is stored. Times are Unix seconds."""

    key_id: str
    name: str
    """Name of the caller. Several keys may have the same one, so that a key can be replaced."""
    scopes: list[str]
    """Names of scopes. A proxy ignores those that it does not know."""
    digest: str
    created_at: int
    expires_at: int | None

    @property
    def identity(self) -> Identity:
        """The client that has this key."""
        return identify(self.name, self.scopes, key_id=self.key_id, expires_at=self.expires_at)


_LIST: Final = msgspec.json.Decoder(list[ApiKey])


def digest_of(key: str) -> str:
    """Return the hash by which a key is found in the list."""
    return sha256(key.encode(errors="replace")).hexdigest()


def make_key(
    name: str,
    scopes: Iterable[Scope],
    *,
    key_id: str,
    secret: str,
    now_s: int,
    expires_at: int | None,
) -> tuple[str, ApiKey]:
    """Return a new key, and the record of it that is stored."""
    key = f"{KEY_PREFIX}{key_id}_{secret}"
    names = [scope.value for scope in scopes]
    return key, ApiKey(key_id, name, names, digest_of(key), now_s, expires_at)


async def read_keys(broker: Broker) -> list[ApiKey]:
    """Return all keys that are not revoked. Raise FatalBrokerError if the list is damaged."""
    keys, _ = await _read(broker)
    return keys


async def change_keys(broker: Broker, change: Callable[[list[ApiKey]], list[ApiKey]]) -> None:
    """Replace the list by the changed one. No change of another operator is lost.

    Raise BrokerError if that fails.
    """
    for _ in range(_TRIES):
        keys, revision = await _read(broker)
        data = msgspec.json.encode(change(keys))
        try:
            await broker.put(API_KEYS_SUBJECT, data, expected_revision=revision)
        except AppendRejectedError:
            continue  # another operator was faster
        except NoResponseError as fault:
            raise BrokerError(_UNCONFIRMED) from fault
        return
    raise BrokerError("Other operators change the API keys now. Nothing was changed. Try again.")


async def _read(broker: Broker) -> tuple[list[ApiKey], int]:
    """Return the list and its revision."""
    found = await broker.value(API_KEYS_SUBJECT)
    if found is None:
        return [], 0
    try:
        return _LIST.decode(found.data), found.sequence
    except UNREADABLE as error:
        raise FatalBrokerError(
            f"The list of API keys (key `api-keys` of the bucket `WALLET`) is damaged: {error}."
        ) from error
