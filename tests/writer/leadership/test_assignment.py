"""Partitions are assigned evenly to the live writers, with as few moves as possible."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from contracts.partitions import all_partitions
from writer.leadership.leases import assign

ALL = all_partitions(4)

writers = st.sets(st.sampled_from("abcdefg"), min_size=1)
owners = st.dictionaries(st.sampled_from(ALL), st.sampled_from("abcdefgxyz"))


@given(writers, owners)
def test_live_writers_get_equally_many_partitions(
    living: set[str], leaders: dict[int, str]
) -> None:
    assigned = assign(dict.fromkeys(living, ALL), leaders)
    assert sorted(assigned) == sorted(ALL)
    load = Counter(dict.fromkeys(living, 0))
    load.update(assigned.values())
    assert set(load) == living
    assert max(load.values()) - min(load.values()) <= 1


@given(writers, owners)
def test_no_partition_moves_without_need(living: set[str], leaders: dict[int, str]) -> None:
    assigned = assign(dict.fromkeys(living, ALL), leaders)
    assert assign(dict.fromkeys(living, ALL), assigned) == assigned
    most = -(-len(ALL) // len(living))
    led = Counter(leader for leader in leaders.values() if leader in living)
    moved = sum(
        assigned[partition] != leader for partition, leader in leaders.items() if leader in living
    )
    least = len(ALL) // len(living)
    too_many = sum(max(0, count - most) for count in led.values())
    too_few = sum(max(0, least - count) for count in (led[writer_id] for writer_id in living))
    assert moved <= max(too_many, too_few)


@given(st.dictionaries(st.sampled_from("abc"), st.sets(st.sampled_from(ALL))), owners)
def test_only_ready_writers_take_over(ready: dict[str, set[int]], leaders: dict[int, str]) -> None:
    for partition, writer_id in assign(ready, leaders).items():
        assert partition in ready[writer_id] or leaders[partition] == writer_id


@given(writers, owners, st.sets(st.sampled_from("abcdefg")))
def test_a_new_writer_gets_no_partition_that_others_can_lead(
    living: set[str], leaders: dict[int, str], new: set[str]
) -> None:
    assigned = assign(dict.fromkeys(living, ALL), leaders, new)
    assert sorted(assigned) == sorted(ALL), "each partition has a writer"
    for partition, writer_id in assigned.items():
        if writer_id in new:
            assert leaders.get(partition) == writer_id or (
                living <= new and leaders.get(partition) not in living
            )


@given(st.dictionaries(st.sampled_from("abcde"), st.sets(st.sampled_from(ALL))))
def test_writers_that_serve_the_same_partition_are_balanced_even_if_groups_overlap(
    serves: dict[str, set[int]],
) -> None:
    started_first = {each: name for name, partitions in serves.items() for each in partitions}
    assigned = assign(serves, started_first)
    load = Counter(assigned.values())
    assert assigned.keys() == started_first.keys()
    for name, partitions in serves.items():
        assert all(load[assigned[each]] <= load[name] + 1 for each in partitions)
    assert assign(serves, assigned) == assigned


def test_a_busy_group_is_balanced_within_itself_and_gets_no_help_from_an_idle_one() -> None:
    serves = {"a": range(6), "b": range(6), "c": [6], "d": [6]}
    assigned = assign(serves, dict.fromkeys(range(6), "a") | {6: "c"})
    assert Counter(assigned.values()) == {"a": 3, "b": 3, "c": 1}
