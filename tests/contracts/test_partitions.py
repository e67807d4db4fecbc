"""The sets of partitions that groups serve."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.limits import PARTITION_COUNT_MAX
from contracts.partitions import (
    COORDINATOR,
    divide_into_groups,
    format_ranges,
    parse_ranges,
    with_coordinator,
)


@pytest.mark.parametrize(
    ("text", "partitions"), [("0", {0}), ("0-3", {0, 1, 2, 3}), ("0,2,5-7", {0, 2, 5, 6, 7})]
)
def test_partitions_are_written_as_ranges(text: str, partitions: set[int]) -> None:
    assert parse_ranges(text) == parse_ranges(text.replace(",", ", ")) == partitions
    assert format_ranges(partitions) == text


@given(st.frozensets(st.integers(0, PARTITION_COUNT_MAX - 1), min_size=1))
def test_what_the_status_shows_is_a_valid_setting(partitions: frozenset[int]) -> None:
    assert parse_ranges(format_ranges(partitions)) == partitions


@given(st.integers(1, PARTITION_COUNT_MAX), st.data())
def test_groups_share_all_partitions_evenly_and_one_has_the_coordinator(
    count: int, data: st.DataObject
) -> None:
    groups = divide_into_groups(count, data.draw(st.integers(1, count)))
    led = sorted(partition for group in groups for partition in with_coordinator(group))
    assert led == [*range(count), COORDINATOR]
    assert {len(group) - len(groups[0]) for group in groups} <= {0, 1}
