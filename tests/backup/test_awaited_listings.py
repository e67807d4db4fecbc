"""A waiting wallet's bucket is listed in one request, however fast its cuts follow each other."""

import time
from collections.abc import Iterator

import pytest

from backup.service.limits import AWAITED_LIMITS
from backup.service.waiting.awaited_cuts import AwaitedCutWriter
from infra.backup.locations import Bucket
from infra.backup.timeline import cut_numbers
from infra.storage.s3 import S3Path, client
from rig.mock_bucket import MockBucket, RequestKind, mock_bucket
from simulation.broker.broker import MemoryServer
from tests.backup.growing_wallet import SECRET, GrowingWallet

pytestmark = pytest.mark.server


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[MockBucket]:
    with mock_bucket() as bucket:
        for name, value in bucket.variables.items():
            monkeypatch.setenv(name, value)
        client.cache_clear()
        yield bucket
        client.cache_clear()


async def test_a_listing_takes_one_request_even_before_any_cut_is_pruned(
    bucket: MockBucket,
) -> None:
    server = MemoryServer(time.time_ns)
    server.generation = 1
    wallet = await GrowingWallet.on(server.connect())
    await wallet.grow()
    location = Bucket(S3Path("wallet", "backup"))
    async with AwaitedCutWriter(wallet.broker, location, SECRET, limits=AWAITED_LIMITS) as cuts:
        cut = await cuts.catch_up()
        assert not await cuts.has_losses()
    before = bucket.counts()
    assert cut_numbers(location, cut.timeline, after=0) == [1]
    assert bucket.counts() - before == {RequestKind.LIST: 1}
