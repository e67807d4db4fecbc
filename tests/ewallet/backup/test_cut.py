"""Every way of coordination continues after a restore, whenever the backup was taken."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.coordination import Coordination
from contracts.parties import parties
from contracts.protocols import WAYS
from tests.drawing import examples
from tests.ewallet.backup.backup_world import (
    PARTITIONS,
    History,
    by_party,
    check_goes_on,
    cut_of,
    history,
    restored,
    tips,
)
from tests.writer.world import opened, transfer


@examples(25)
@given(st.integers(0, 2**32))
async def test_a_wallet_continues_from_a_backup_of_any_moment(seed: int) -> None:
    world, chance = history(seed), Random(f"{seed} tips")
    for _ in range(6):
        begun = chance.randrange(len(world.written))
        before, at = tips(world.written, chance, begun)
        seen, _ = tips(world.written, chance, at)
        kept = by_party(await cut_of(seen))
        for party in parties(PARTITIONS):
            assert len(kept[party]) >= len(before[party]), "all that was durable when it began"
            assert kept[party] == seen[party][: len(kept[party])]
        check_goes_on(restored(kept), world.transfers)


@pytest.mark.parametrize("way", WAYS)
async def test_every_prefix_of_a_backup_is_a_consistent_state(way: Coordination) -> None:
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1, carol=2)
    world.transfers = [
        transfer(ids["alice"], ids["bob"], 30, "t1", way),
        transfer(ids["carol"], ids["bob"], 101, "t2", way),
        transfer(ids["bob"], world.account("nobody", 0), 5, "t3", way),
    ]
    for command in world.transfers:
        world.command(command)
    world.settle()
    frames = await cut_of(by_party(world.written))
    assert sorted(frames) == sorted(world.written)
    for length in range(len(frames) + 1):
        check_goes_on(restored(by_party(frames[:length])), [])


@pytest.mark.parametrize("way", WAYS)
async def test_events_without_their_cause_are_left_out(way: Coordination) -> None:
    """One party's journal ends early, and all others are complete."""
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1)
    command = transfer(ids["alice"], ids["bob"], 30, "t1", way)
    opened_at = len(world.written)
    world.command(command)
    world.settle()
    whole = by_party(world.written)
    first = by_party(world.written[:opened_at])
    for party in parties(PARTITIONS):
        for length in range(len(first[party]), len(whole[party])):
            kept = by_party(await cut_of({**whole, party: whole[party][:length]}))
            assert len(kept[party]) <= length
            check_goes_on(restored(kept), [command])


def test_prefixes_of_the_journals_are_not_enough() -> None:
    """Without a consistent cut, money would be created."""
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1)
    before = by_party(world.written)
    world.command(transfer(ids["alice"], ids["bob"], 30))
    world.settle()
    seen = by_party(world.written) | {0: before[0]}
    with pytest.raises(AssertionError, match="USD"):
        restored(seen).check_settled()
