"""In a container, nats-server learns its share of the memory."""

from typing import Final

import pytest

from ewallet.nats.server import with_memory_limit

GIB: Final = 2**30


@pytest.mark.parametrize(
    ("container_gib", "partitions", "limit"),
    [(2, 1, "512MiB"), (8, 1, "2048MiB"), (1, 1, "512MiB"), (2, 4, "1280MiB")],
)
def test_it_gets_a_quarter_but_at_least_twice_what_full_queues_take(
    container_gib: int, partitions: int, limit: str
) -> None:
    environment = with_memory_limit({"HOME": "/data"}, container_gib * GIB, partitions)
    assert environment == {"HOME": "/data", "GOMEMLIMIT": limit}


def test_without_a_container_limit_it_gets_none() -> None:
    assert with_memory_limit({}, None, 1) == {}


@pytest.mark.parametrize("chosen", ["300MiB", "off"])
def test_the_operators_own_limit_is_kept(chosen: str) -> None:
    assert with_memory_limit({"GOMEMLIMIT": chosen}, 2 * GIB, 1) == {"GOMEMLIMIT": chosen}
