"""Every commit protocol recovers after a restore, whenever the backup was taken."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.coordination import Coordination
from contracts.messages.frames import ReceivedBatch, decode_events
from contracts.partitions import all_partitions
from contracts.protocols import PROTOCOLS
from tests.ewallet.backup.backup_world import (
    PARTITIONS,
    History,
    by_partition,
    check_recovers,
    cut_of,
    history,
    restored,
    tips,
)
from tests.strategies import examples
from tests.writer.world import opened, transfer


@examples(25)
@given(st.integers(0, 2**32))
async def test_a_wallet_recovers_from_a_backup_taken_at_any_time(seed: int) -> None:
    world, rng = history(seed), Random(f"{seed} tips")
    for _ in range(6):
        begun = rng.randrange(len(world.written))
        before, at = tips(world.written, rng, begun)
        seen, _ = tips(world.written, rng, at)
        kept = by_partition(await cut_of(seen))
        for partition in all_partitions(PARTITIONS):
            assert len(kept[partition]) >= len(before[partition]), (
                "all that was durable when it began"
            )
            assert kept[partition] == seen[partition][: len(kept[partition])]
        check_recovers(restored(kept), world.transfers)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_every_prefix_of_a_backup_is_a_consistent_state(protocol: Coordination) -> None:
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1, carol=2)
    world.transfers = [
        transfer(ids["alice"], ids["bob"], 30, "t1", protocol),
        transfer(ids["carol"], ids["bob"], 101, "t2", protocol),
        transfer(ids["bob"], world.account("nobody", 0), 5, "t3", protocol),
    ]
    for command in world.transfers:
        world.command(command)
    world.settle()
    frames = await cut_of(by_partition(world.written))
    assert sorted(frames) == sorted(world.written)
    for length in range(len(frames) + 1):
        check_recovers(restored(by_partition(frames[:length])), [])


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_events_without_their_cause_are_left_out(protocol: Coordination) -> None:
    """One partition's journal ends early, and all others are complete."""
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1)
    command = transfer(ids["alice"], ids["bob"], 30, "t1", protocol)
    opened_at = len(world.written)
    world.command(command)
    world.settle()
    whole = by_partition(world.written)
    first = by_partition(world.written[:opened_at])
    for partition in all_partitions(PARTITIONS):
        for length in range(len(first[partition]), len(whole[partition])):
            kept = by_partition(await cut_of({**whole, partition: whole[partition][:length]}))
            assert len(kept[partition]) <= length
            check_recovers(restored(kept), [command])


async def test_a_range_of_credits_needs_its_debits_and_a_settlement_needs_its_credits() -> None:
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1)
    before = by_partition(world.written)
    payees = [ids["bob"]] * 19 + [world.account("nobody", 1)]
    wages = [transfer(ids["alice"], payee, 2, f"t{number}") for number, payee in enumerate(payees)]
    world.transfer_batch(*wages)
    world.settle()
    whole = by_partition(world.written)
    assert isinstance(decode_events(whole[1][-1]), ReceivedBatch)
    debited = before | {0: whole[0][:-1]}
    for seen, expected in [
        (whole | {0: before[0]}, before),
        (whole | {1: before[1]}, debited),
        (whole | {0: debited[0]}, whole | {0: debited[0]}),
    ]:
        kept = by_partition(await cut_of(seen))
        assert kept == expected
        wallet = restored(kept)
        check_recovers(wallet, wages)
        assert wallet.columns(ids["bob"]) == (38, 0, 0)


def test_prefixes_of_the_journals_are_not_enough() -> None:
    """Without a consistent cut, money would be created."""
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1)
    before = by_partition(world.written)
    world.command(transfer(ids["alice"], ids["bob"], 30))
    world.settle()
    seen = by_partition(world.written) | {0: before[0]}
    with pytest.raises(AssertionError, match="USD"):
        restored(seen).check_settled()
