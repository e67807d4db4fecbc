"""The parts that the partitions of one writer process use, together and alone."""

from collections.abc import Callable

from msgspec import Struct

from contracts.slot_map import SlotMap
from infra.broker.high_water_mark import HighWaterMarkFile
from infra.broker.port import Broker
from writer.leadership.leadership import Leadership
from writer.service.clock import Clock
from writer.service.group_commit import GroupCommit
from writer.service.snapshots import Snapshots
from writer.service.steps import StepSender


class Shared(Struct, frozen=True):
    """The objects that all partitions of a writer process use."""

    writer_id: str
    """Id of the process. No other process has ever had it."""
    broker: Broker
    slots: SlotMap
    steps: StepSender
    turns: GroupCommit
    clock: Clock
    fresh_key: Callable[[], bytes]
    """Returns FINGERPRINT_KEY_BYTES random bytes, for a journal that has no key yet."""
    needs_callers: bool = False
    """Whether authentication is on. Then clients' commands count only if they name the caller."""


class PartitionContext(Struct, frozen=True):
    """The objects with which one partition is led or stood by for."""

    shared: Shared
    partition: int
    leadership: Leadership
    high_water_mark: HighWaterMarkFile
    snapshots: Snapshots
