"""A cluster rotates its NATS passwords with the runbook's commands."""

import asyncio

import aiohttp
import pytest

from tests.e2e.clients.audit import check
from tests.e2e.clients.load import PacedBank, connected, loaded
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.server, pytest.mark.faults]


async def test_a_rotation_changes_every_password_and_keeps_the_books_and_the_backups_secret(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    async with loaded(books, session, "before the passwords change") as load:
        await load.settle()
    passwords = cluster.passwords()
    secret = cluster.backup_secret()

    await asyncio.to_thread(cluster.rotate_passwords)

    assert passwords.isdisjoint(cluster.passwords())
    assert cluster.backup_secret() == secret
    async with connected() as clients:
        async with loaded(books, clients, "after the passwords change") as load:
            await load.settle()
        await check(clients, books)
    cluster.await_healthy_backup()
