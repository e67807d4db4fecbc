"""The mock of S3, on which benchmarks and tests rely, behaves as the wallet's S3 client expects."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from infra.storage.s3 import S3Path, client
from infra.storage.s3_errors import S3Error
from rig.mock_bucket import MockBucket, RequestKind, StoredObject, mock_bucket
from rig.polling import until

pytestmark = pytest.mark.server

FOLDER = S3Path("wallet", "backup")
OBJECT = FOLDER / "object"


@pytest.fixture(autouse=True)
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[MockBucket]:
    with mock_bucket() as bucket:
        for name, value in bucket.variables.items():
            monkeypatch.setenv(name, value)
        client.cache_clear()
        yield bucket
        client.cache_clear()


def test_a_conditional_upload_keeps_the_first_object(bucket: MockBucket) -> None:
    OBJECT.write_bytes(b"first", replace=False)
    with pytest.raises(FileExistsError):
        OBJECT.write_bytes(b"second", replace=False)
    assert OBJECT.read_bytes() == b"first"
    OBJECT.delete()
    assert not OBJECT.exists()
    assert +bucket.counts() == {RequestKind.PUT: 2, RequestKind.GET: 2, RequestKind.DELETE: 1}


def test_a_listing_has_pages_of_a_thousand_keys(bucket: MockBucket) -> None:
    names = [f"cuts/{number:04}" for number in range(1_500)]
    empty = StoredObject(b"", '"0"', datetime.now(UTC))
    bucket.objects |= {f"wallet/backup/{name}": empty for name in names}
    assert FOLDER.names(after="cuts/0099") == names[100:]
    assert bucket.counts()[RequestKind.LIST] == 2
    assert FOLDER.folders() == ["cuts"]


def test_a_multipart_upload_is_read_by_ranges_until_it_is_replaced() -> None:
    content = bytes(range(256)) * 70_000
    with OBJECT.upload() as file:
        file.write(content)
    open_object = OBJECT.opener()
    with open_object() as file:
        assert file.read() == content
    OBJECT.write_bytes(b"other", replace=True)
    with open_object() as file, pytest.raises(S3Error):
        file.read(1)


def test_a_hung_upload_takes_effect_only_at_its_release(bucket: MockBucket) -> None:
    release = bucket.hang_next_upload()
    with ThreadPoolExecutor() as pool:
        hung = pool.submit(OBJECT.write_bytes, b"hung", replace=True)
        until(bucket.counts, lambda counts: counts[RequestKind.PUT])
        OBJECT.write_bytes(b"next", replace=False)
        release.set_result(None)
        hung.result()
    assert OBJECT.read_bytes() == b"hung"


def test_a_store_that_is_down_stores_nothing(bucket: MockBucket) -> None:
    bucket.is_down = True
    with pytest.raises(S3Error):
        OBJECT.write_bytes(b"lost", replace=False)
    bucket.is_down = False
    assert not OBJECT.exists()
