"""Freezes a state machine, and rebuilds it from a snapshot or by replay."""

from collections.abc import Iterator

from contracts.chain import Chained
from contracts.slot_map import SlotMap
from simulation.checks.states import replay
from tests.writer.world import Cores
from writer.core.machine import Machine
from writer.core.snapshot import dump_state, load_state

STREAM_SEQUENCE = 7


def restored(chunks: list[bytes], partition: int, slots: SlotMap) -> Machine:
    machine = Machine(partition, slots)
    assert load_state(machine, iter(chunks)).stream_sequence == STREAM_SEQUENCE
    machine.rules.check()
    return machine


def replayed(world: Cores, partition: int) -> Machine:
    machine = Machine(partition, world.slots)
    for data in world.journals[partition]:
        assert isinstance(replay(machine, data), Chained)
    return machine


def frozen(world: Cores, partition: int) -> Iterator[bytes]:
    return dump_state(world.machines[partition], STREAM_SEQUENCE)
