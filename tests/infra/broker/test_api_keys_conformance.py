"""Conformance of every broker implementation: the list of API keys."""

import asyncio

import pytest

from contracts.subjects import API_KEYS_SUBJECT
from infra.broker.port import AppendRejectedError, FatalBrokerError
from proxy.access.identity import Scope
from proxy.access.keys import ApiKey, change_keys, make_key, read_keys
from tests.infra.broker.implementations import Connect


def key_of(name: str) -> ApiKey:
    scopes = [Scope.READ, Scope.OPEN]
    return make_key(name, scopes, key_id=name, secret=name, now_s=1, expires_at=9)[1]


async def test_there_are_no_keys_until_an_operator_makes_one(connect: Connect) -> None:
    broker = await connect()
    assert await read_keys(broker) == []
    await change_keys(broker, lambda known: [*known, key_of("a")])
    assert await read_keys(await connect()) == [key_of("a")]


async def test_concurrent_changes_to_the_key_list_are_all_kept(connect: Connect) -> None:
    brokers = [await connect() for _ in range(5)]
    names = [str(number) for number in range(len(brokers))]

    async def add(name: str) -> None:
        await change_keys(brokers[int(name)], lambda known: [*known, key_of(name)])

    await asyncio.gather(*map(add, names))
    assert sorted(key.name for key in await read_keys(brokers[0])) == names


@pytest.mark.parametrize("damaged", [b"", b"{}", b'[{"key_id": "\xff"}]', b"[" * 100_000])
async def test_a_corrupt_key_list_is_reported(connect: Connect, damaged: bytes) -> None:
    """Proxies then go on with the keys that they know."""
    broker = await connect()
    await broker.put(API_KEYS_SUBJECT, damaged, expected_revision=0)
    with pytest.raises(FatalBrokerError, match="API keys"):
        await read_keys(broker)


async def test_the_list_replaces_only_the_expected_revision(connect: Connect) -> None:
    broker = await connect()
    revision = await broker.put(API_KEYS_SUBJECT, b"a", expected_revision=0)
    with pytest.raises(AppendRejectedError):
        await broker.put(API_KEYS_SUBJECT, b"b", expected_revision=0)
    found = await broker.value(API_KEYS_SUBJECT)
    assert found is not None
    assert (found.data, found.sequence) == (b"a", revision)
