"""A quiet wallet downloads little from its bucket. The store is real, and the time is virtual."""

import asyncio
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from backup.service.bootstrap import serve_backup, serve_copier
from backup.service.context import BackupContext, BackupSettings
from backup.service.limits import BUCKET_LIMITS
from infra.backup.archive import Archive
from infra.backup.locations import Bucket
from infra.broker.port import Broker
from infra.runtime.wall_clock import unix_ms
from rig.in_memory import Services, running
from tests.backup.archived_wallet import IDS, SECRET, ArchivedWallet, new_wallet
from tests.backup.backup_world import store
from tests.backup.growing_wallet import GrowingWallet, backed_up
from tests.s3.relay import Exchange, relay
from tests.s3.seaweed import Seaweed, new_prefix
from tests.writer.world import transfer
from writer.service.backup_watch import BackupWatch

pytestmark = [pytest.mark.external, pytest.mark.virtual_time]

CYCLE: Final = BUCKET_LIMITS.increments + 1
"""The cuts from one full cut to the next."""
PART: Final = re.compile(r"/EVT_\w+-\d+/\d+$")


def megabytes_a_day(exchanges: list[Exchange], duration_s: int) -> float:
    """Count each part at its size in production, because those of the test are small."""
    sizes = (
        BUCKET_LIMITS.part_bytes if PART.search(each.path) else each.response_bytes
        for each in exchanges
    )
    return sum(sizes) * 86_400 / duration_s / 10**6


async def truncated_wallet(root: Path, bucket: Bucket) -> ArchivedWallet:
    wallet = await new_wallet(root)
    for _ in range(4):
        await wallet.trade()
    await wallet.back_up()
    await wallet.truncate()
    for name in wallet.location.names(""):
        bucket.create(name, wallet.location.get(name))
    return wallet


async def pay_every_second(wallet: ArchivedWallet, duration_s: int) -> None:
    for second in range(duration_s):
        wallet.cores.pass_time(10)
        payer, payee = IDS[second % 2], IDS[1 - second % 2]
        wallet.cores.command(transfer(payer, payee, 1, f"t{wallet.cores.now_ms}"))
        await store(wallet.world.connect(), wallet.cores.written[wallet.stored_count :])
        wallet.stored_count = len(wallet.cores.written)
        await asyncio.sleep(1)


def context_of(broker: Broker, bucket: Bucket, root: Path, copier_count: int = 0) -> BackupContext:
    clock = asyncio.get_running_loop().time
    began_ms = unix_ms()
    return BackupContext(
        broker=broker,
        settings=BackupSettings(
            archive=Archive(bucket),
            backup_secret=SECRET,
            data_dir=root,
            publishes_snapshots=False,
            copier_count=copier_count,
        ),
        location=bucket,
        marks_dir=None,
        limits=BUCKET_LIMITS,
        stop=asyncio.Event(),
        on_ready=lambda _: asyncio.sleep(0),
        now_ms=lambda: began_ms + int(1_000 * clock()),
    )


async def test_a_trickle_downloads_less_than_a_gigabyte_a_day_and_an_idle_wallet_a_tenth(
    s3: Seaweed, set_aws: Callable[..., None], tmp_path: Path
) -> None:
    bucket = Bucket(new_prefix())
    wallet = await truncated_wallet(tmp_path, bucket)
    broker = wallet.world.connect()
    faults = dict[str, str]()
    exchanges: list[Exchange] = []
    async with (
        running(serve_backup(context_of(broker, bucket, tmp_path))),
        running(BackupWatch(broker, Archive(bucket), SECRET, tmp_path).run(1, faults)),
    ):
        await pay_every_second(wallet, CYCLE + 10)
        with relay(s3, exchanges=exchanges) as endpoint:
            set_aws(AWS_ENDPOINT_URL=endpoint)
            await pay_every_second(wallet, CYCLE)
            trickle = megabytes_a_day(exchanges, CYCLE)
            exchanges.clear()
            await asyncio.sleep(10 * CYCLE)
            idle = megabytes_a_day(exchanges, 10 * CYCLE)
    assert not faults
    # The rest of each budget is for new parts, snapshots, and the full cuts that a writer reads.
    assert trickle < 650
    assert idle < 60


async def test_a_copier_downloads_little_while_another_is_down(
    s3: Seaweed, set_aws: Callable[..., None], tmp_path: Path
) -> None:
    bucket = Bucket(new_prefix())
    world = Services(tmp_path / "services")
    world.server.generation = 1  # the timeline
    wallet = await GrowingWallet.on(world.connect())
    await wallet.grow(100)
    async with wallet.cut_writer(bucket) as service:
        await service.advance()
    context = context_of(wallet.broker, bucket, tmp_path, copier_count=2)
    exchanges: list[Exchange] = []
    async with running(serve_backup(context)), running(serve_copier(0, context)):
        await asyncio.sleep(300)
        with relay(s3, exchanges=exchanges) as endpoint:
            set_aws(AWS_ENDPOINT_URL=endpoint)
            await asyncio.sleep(300)
            assert 0 < megabytes_a_day(exchanges, 300) < 100
        set_aws()
        await wallet.grow()
        async with running(serve_copier(1, context)):
            await asyncio.sleep(45)
    assert await backed_up(bucket) == wallet.count
