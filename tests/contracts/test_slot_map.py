"""Accounts have the same hash slots as in Redis Cluster, and a map gives slots to partitions."""

from collections import Counter

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.limits import PARTITION_COUNT_MAX, SLOT_COUNT
from contracts.slot_map import InvalidSlotMapError, SlotMap, slot_of

COUNTS = [1, 2, 3, 7, PARTITION_COUNT_MAX]


@pytest.mark.parametrize(
    ("key", "crc16"),
    # The first is in the Redis Cluster specification, the others in the tests of its client Jedis.
    [
        ("123456789", 0x31C3),
        ("", 0x0000),
        ("sfger132515", 0xA45C),
        ("hae9Napahngaikeethievubaibogiech", 0x58CE),
        ("AAAAAAAAAAAAAAAAAAAAAA", 0x92CD),
        ("Hello, World!", 0x4FD6),
    ],
)
def test_the_checksum_is_that_of_redis_cluster(key: str, crc16: int) -> None:
    assert slot_of(key) == crc16 % SLOT_COUNT


@pytest.mark.parametrize(
    ("key", "slot"),
    # The first two are the examples of CLUSTER KEYSLOT's documentation, where foo{hash_tag} counts
    # as hash_tag; the others are in the tests of several clients.
    [("somekey", 11058), ("hash_tag", 2515), ("foo", 12182), ("bar", 5061), ("hello", 866)],
)
def test_slots_match_those_that_redis_returns(key: str, slot: int) -> None:
    assert slot_of(key) == slot


@pytest.mark.parametrize("counts", [(1,), (4,), (1, 2, 8), (PARTITION_COUNT_MAX,)])
def test_an_id_with_at_is_in_the_partition_of_its_root(counts: tuple[int, ...]) -> None:
    slots = SlotMap.of(counts)
    roots = [f"user-{number}" for number in range(20)]
    expected = [*map(slots.partition_of, roots)]
    for suffixes in (["@"] * 20, ["@credit:1", "", "@a@b", ""] * 5):
        ids = [root + suffix for root, suffix in zip(roots, suffixes, strict=True)]
        assert [*map(slots.partition_of, ids)] == expected
        assert slots.partitions_of(np.array(ids, np.bytes_)).tolist() == expected


def test_slots_are_those_of_the_table_in_redis() -> None:
    """The first keys of Redis's `src/crc16_slottable.h`, which has one key for each slot."""
    keys = (
        "06S Qi 5L5 4Iu 4gY 460 1Y7 1LV 0QG ru 7Ok 4ji 4DE 65n 2JH I8 F9 SX 7nF 4KD "
        "4eh 6PK 2ke 1Ng 0Sv 4L 491 4hX 4Ft 5C4 2Hy 09R 021 0cX 4Xv 6mU 6Cy 42R 0Mt nF"
    )
    assert [slot_of(key) for key in keys.split()] == list(range(40))


@pytest.mark.parametrize("partition_count", COUNTS)
def test_every_partition_gets_its_even_share_of_accounts(partition_count: int) -> None:
    slots = SlotMap(partition_count)
    counts = Counter(slots.partition_of(f"account-{n}") for n in range(200 * partition_count))
    assert set(counts) == set(range(partition_count))
    assert min(counts.values()) > 100
    assert max(counts.values()) < 300


@pytest.mark.parametrize("partition_count", COUNTS)
def test_a_map_is_read_back_as_it_was_written(partition_count: int) -> None:
    slots = SlotMap(partition_count)
    assert SlotMap.decode(slots.encode()) == slots


@pytest.mark.parametrize(
    "data", [b"", b"[]", b'{"partition_count": 0}', b'{"partition_count":1025}']
)
def test_an_invalid_slot_map_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidSlotMapError):
        SlotMap.decode(data)


@given(st.lists(st.text("abzAZ019-_", min_size=1, max_size=64)), st.sampled_from(COUNTS))
def test_an_array_of_ids_maps_to_the_same_partitions_as_each_id(ids: list[str], count: int) -> None:
    slots = SlotMap(count)
    assert slots.partitions_of(np.array(ids, "S64")).tolist() == [*map(slots.partition_of, ids)]
