"""A snapshot equals a replay of the journal bit for bit, or it is not used."""

from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec import DecodeError, msgpack

from contracts.coordination import Coordination
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import AccountStatus, DefineAsset, OpenAccount
from contracts.messages.events import AccountOpened, AssetDefinitionRejected
from contracts.partitions import COORDINATOR
from contracts.rejections import Rejection
from contracts.slot_map import SlotMap
from infra.storage.sorted_runs import by_fingerprint
from simulation.checks.states import state_of
from tests.support.strategies import examples
from tests.writer.snapshots import STREAM_SEQUENCE, frozen, replayed, restored
from tests.writer.world import Cores, changed, opened, shake, transfer
from writer.core.machine import Machine
from writer.core.snapshot import dump_state, load_state

PROTOCOLS = [protocol for protocol in Coordination if protocol is not Coordination.NONE]


def busy_world(seed: int, rounds: int) -> Cores:
    """Return a wallet in the middle of its work."""
    rng, world = Random(seed), Cores(3)
    ids = list(opened(world, alice=0, bob=1, carol=2, dave=0).values())
    for number in range(rounds):
        payer, payee = rng.sample(ids, 2)
        amount = rng.choice([1, 7, 60, 101])
        protocol, reference = rng.choice(PROTOCOLS), rng.choice(["", "rent"])
        world.command(transfer(payer, payee, amount, f"t{number}", protocol, memo=reference))
        if rng.random() < 0.2:
            status = rng.choice([AccountStatus.OPEN, AccountStatus.OPEN, AccountStatus.FROZEN])
            world.command(changed(world, payee, status, 101, rng.choice(["", "ann"])))
        shake(world, rng, 3)
    return world


# --- restored == replayed ---


@examples(60)
@given(st.integers(min_value=0, max_value=2**32), st.integers(min_value=0, max_value=25))
def test_a_restored_machine_equals_the_live_and_the_replayed_one(seed: int, rounds: int) -> None:
    world = busy_world(seed, rounds)
    for partition, live in world.machines.items():
        chunks = list(frozen(world, partition))
        again = replayed(world, partition)
        machine = restored(chunks, partition, world.slots)
        assert state_of(machine) == state_of(again) == state_of(live)
        assert list(dump_state(again, STREAM_SEQUENCE)) == chunks, "equal states, equal bytes"
        assert list(dump_state(machine, STREAM_SEQUENCE)) == chunks


def test_every_kind_of_state_is_in_a_snapshot() -> None:
    """Otherwise the property above would prove less than it seems to."""
    worlds = [busy_world(seed, 25) for seed in range(12)]
    branches = [rules.branches for world in worlds for rules in world.partitions()]
    assert any(rules.layer.reservations.locks for world in worlds for rules in world.partitions())
    assert any(each.expired(2**62) for each in branches)
    assert any(each.payers for each in branches)
    assert any(each.payees for each in branches)
    assert any(rules.accounts.in_transit_minor for world in worlds for rules in world.partitions())
    assert any(rules.accounts.changed for world in worlds for rules in world.partitions())
    running = [each for world in worlds for each in world.coordinator().running.values()]
    assert any(each.reason for each in running)
    assert {each.coordination for each in running} == set(PROTOCOLS[1:])


@examples(30)
@given(st.integers(min_value=0, max_value=2**32))
@example(2632)  # a debit must wait for an outbox before the restored machine has a new event
def test_a_restored_machine_continues_exactly_like_the_original(seed: int) -> None:
    """Given the same messages, both write the same journals, also after a flush."""
    world, other = busy_world(seed, 12), busy_world(seed, 12)
    for partition in world.machines:
        other.stored[partition] = by_fingerprint(
            other.machines[partition].rules.outcomes.begin_flush()
        )
        chunks = list(frozen(other, partition))
        other.machines[partition] = restored(chunks, partition, other.slots)
        # Waiting messages are not in snapshots, so they are removed on both sides.
        world.machines[partition] = replayed(world, partition)
    for each in (world, other):
        rng = Random(seed)
        shake(each, rng, 40)
        each.settle()
        each.check_settled()
    assert world.journals == other.journals


@examples(40)
@given(st.integers(min_value=0, max_value=2**32), st.integers(min_value=0, max_value=12))
def test_a_snapshot_excludes_events_after_it_was_taken(seed: int, later: int) -> None:
    world = busy_world(seed, 10)
    at_once = {partition: list(frozen(world, partition)) for partition in world.machines}
    waiting = {partition: frozen(world, partition) for partition in world.machines}
    made: dict[int, list[bytes]] = {partition: [] for partition in waiting}
    rng = Random(seed)
    for number in range(later):
        world.command(OpenAccount(world.account(f"new{number}", 0), "EUR", number))
        shake(world, rng, 2)
        for partition, chunks in waiting.items():
            made[partition] += [chunk for chunk in [next(chunks, None)] if chunk is not None]
    for partition, chunks in waiting.items():
        assert made[partition] + list(chunks) == at_once[partition]


def test_balances_and_sums_beyond_64_bits_are_kept() -> None:
    world = Cores(2)
    top = AMOUNT_MINOR_MAX
    payers = [world.account(f"payer{number}", 0) for number in range(3)]
    payees = [world.account(f"payee{number}", 1) for number in range(3)]
    for number, (payer, payee) in enumerate(zip(payers, payees, strict=True)):
        world.command(OpenAccount(payer, "USD", top))
        world.command(OpenAccount(payee, "USD", 0))
        world.command(transfer(payer, payee, top, f"t{number}"))
    world.deliver_all()
    assert world.partitions()[0].accounts.in_transit_minor == {"USD": 3 * top}
    for partition in (0, 1):
        machine = restored(list(frozen(world, partition)), partition, world.slots)
        assert state_of(machine) == state_of(world.machines[partition])


def test_a_machine_without_any_history_has_a_snapshot_too() -> None:
    slots = SlotMap(2)
    for partition in (0, COORDINATOR):
        machine = Machine(partition, slots)
        chunks = list(dump_state(machine, STREAM_SEQUENCE))
        assert state_of(restored(chunks, partition, slots)) == state_of(machine)


# --- many accounts ---


def test_accounts_of_many_blocks_and_currencies_come_back_in_their_rows() -> None:
    slots = SlotMap(1)
    machine = Machine(0, slots)
    for number in range(5_000):
        event = AccountOpened(f"a{number}", f"C{number % 300}", number, "ann")
        machine.partition.lifecycle.open(event, number + 1, at_ms=number + 7)
    again = restored(list(dump_state(machine, STREAM_SEQUENCE)), 0, slots)
    assert state_of(again) == state_of(machine)


# --- what is not used ---


def test_a_snapshot_of_another_version_is_not_used() -> None:
    world = Cores(2)
    first, *rest = list(frozen(world, 0))
    other = msgpack.encode([4, *msgpack.decode(first)[1:]])
    for chunks in ([b"ewallet snapshot \x04", *rest], [other, *rest], [first, rest[0]]):
        with pytest.raises(DecodeError):
            load_state(Machine(0, world.slots), iter(chunks))


def test_unbalanced_books_never_get_into_a_snapshot() -> None:
    world = Cores(1)
    opened(world, alice=0)
    world.partitions()[0].accounts.posted_minor[0] += 1
    with pytest.raises(AssertionError, match="money was made"):
        list(frozen(world, 0))


def test_a_restored_machine_knows_the_decimals_of_its_assets() -> None:
    world = Cores(2)
    world.command(DefineAsset("PTS", 0))
    world.machines[0] = restored(list(frozen(world, 0)), 0, world.slots)
    assert list(frozen(world, 0)) == list(dump_state(replayed(world, 0), STREAM_SEQUENCE))
    rules = world.machines[0].rules
    assert rules.decide(DefineAsset("PTS", 2)) == AssetDefinitionRejected(
        "PTS", Rejection.ASSET_EXISTS
    )
