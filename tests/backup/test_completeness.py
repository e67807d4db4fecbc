"""A restore calls itself lossless only if nothing gives it a doubt."""

from random import Random

import pytest

from backup.restore.completeness import Circumstances, why_incomplete
from infra.backup.locations import Bucket, Folder, address_of, location_in
from infra.storage.s3 import S3Path

OWN = "s3://wallet/ledger"
COPY = "s3://archive/ledger"
LOSSLESS = Circumstances(
    promised_in=OWN,
    source=OWN,
    target=OWN,
    is_current=True,
    has_secret=True,
)
DOUBTS = {
    "rehearsal": ({"target": ""}, "the old wallet can go on"),
    "another location": ({"target": COPY}, "the old wallet can go on"),
    "point in time": ({"until_ms": 0}, "--until"),
    "declared": ({"is_declared_incomplete": True}, "--incomplete"),
    "no secret": ({"has_secret": False}, "nothing authenticates"),
    "replaced timeline": ({"is_current": False}, "another timeline"),
    "cluster, 2.7 or second copy": ({"promised_in": ""}, "was not waiting"),
    "outdated copy": ({"source": COPY, "target": COPY}, f"own backup is {OWN}"),
    "outdated copy, into the original": ({"source": COPY}, f"own backup is {OWN}"),
}


def test_a_takeover_of_the_promised_location_is_lossless():
    assert why_incomplete(LOSSLESS) == ""


@pytest.mark.parametrize("case", DOUBTS)
def test_each_doubt_makes_a_restore_incomplete_and_is_named(case):
    changes, reason = DOUBTS[case]
    assert reason in why_incomplete(LOSSLESS._replace(**changes))


@pytest.mark.parametrize("case", DOUBTS)
def test_a_split_loses_writes_only_through_an_option_or_a_successor(case):
    changes, _ = DOUBTS[case]
    is_incomplete = case in {"point in time", "declared", "no secret", "replaced timeline"}
    assert bool(why_incomplete(LOSSLESS._replace(is_split=True, **changes))) == is_incomplete


@pytest.mark.parametrize("seed", range(20))
def test_no_doubt_cancels_another(seed):
    rng = Random(seed)
    known = LOSSLESS
    for changes, _ in rng.sample([*DOUBTS.values()], len(DOUBTS)):
        known = known._replace(**changes)
        assert why_incomplete(known)


def test_a_bucket_of_the_same_name_in_another_store_has_another_address(monkeypatch):
    addresses = set()
    for endpoint in ("", "https://east.example", "https://west.example"):
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", endpoint)
        addresses.add(address_of(Bucket(S3Path.parse(OWN))))
    assert len(addresses) == 3
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "https://west.example/")
    assert address_of(Bucket(S3Path.parse(f"{OWN}/"))) in addresses


def test_a_folder_has_one_address_however_it_is_named(tmp_path):
    (tmp_path / "backup").mkdir()
    (tmp_path / "link").symlink_to("backup")
    assert address_of(Folder(tmp_path / "link")) == address_of(Folder(tmp_path / "backup"))


def test_an_address_at_another_endpoint_is_out_of_reach(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "https://east.example")
    address = address_of(Bucket(S3Path.parse(OWN)))
    assert address_of(location_in(address)) == address
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "https://west.example")
    for elsewhere in (address, OWN):
        with pytest.raises(OSError, match="endpoint"):
            location_in(elsewhere)
