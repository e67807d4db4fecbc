"""Commands that no writer can take are rejected before they are sent, and others are not."""

import pytest

from contracts.coordination import Coordination
from contracts.messages.commands import Command, OpenAccount, Transfer
from contracts.messages.status import WriterCoordinator, WriterPartition, WriterStatus
from contracts.partitions import COORDINATOR
from contracts.slot_map import SlotMap
from proxy.gateway.admission import Admission
from proxy.gateway.held import route_of

SLOTS = SlotMap(3)
NAMES = {SLOTS.partition_of(name): name for name in "abcdefgh"}
CHOREOGRAPHY, TCC = Coordination.CHOREOGRAPHY, Coordination.TCC


def pay(payer: int, payee: int, protocol: Coordination = CHOREOGRAPHY) -> Transfer:
    return Transfer(NAMES[payer], NAMES[payee], 1, "USD", "t1", protocol)


def led(partition: int, *full: tuple[int, bool]) -> WriterPartition:
    return WriterPartition(partition, 1, 1, 0, 0, 0, "", full=list(full))


def reason(closed: Admission, command: Command) -> str | None:
    return closed.reason(route_of(command, SLOTS), is_opening=isinstance(command, OpenAccount))


COORDINATED = WriterCoordinator("c0", 1, 1, 0, 0)


@pytest.mark.parametrize(
    ("command", "says"),
    [
        (OpenAccount(NAMES[1], "USD", 0), "Partition 1 is out of service"),
        (pay(1, 1), "Partition 1 is out of service"),
        (pay(1, 0), "Partition 1 is out of service"),
        (pay(0, 1), "Partition 1 is out of service"),
        (OpenAccount(NAMES[0], "USD", 0), None),
        (pay(0, 0), None),
        (pay(0, 2, TCC), None),
    ],
)
def test_a_refused_partition_closes_what_needs_it(command: Command, says: str | None) -> None:
    closed = Admission([WriterStatus("w", [led(0), led(2)], [COORDINATED], rejected=[1])])
    assert closed
    told = reason(closed, command)
    assert told is None if says is None else (told or "").startswith(says)


def test_a_refused_coordinator_closes_the_ways_that_need_it() -> None:
    closed = Admission([WriterStatus("w", [led(0)], [], rejected=[COORDINATOR])])
    assert "choreography" in (reason(closed, pay(0, 1, TCC)) or "")
    assert reason(closed, pay(0, 1)) is None
    assert reason(closed, pay(0, 0, TCC)) is None


def test_a_full_destination_closes_that_way_to_it_only() -> None:
    closed = Admission([WriterStatus("w", [led(0, (1, False)), led(2)], [COORDINATED])])
    assert "from partition 0 to partition 1" in (reason(closed, pay(0, 1)) or "")
    for open_protocol in (pay(0, 1, TCC), pay(0, 2), pay(2, 1), pay(1, 0), pay(0, 0)):
        assert reason(closed, open_protocol) is None


def test_without_memory_only_new_accounts_are_refused() -> None:
    closed = Admission([WriterStatus("w", [led(0)], [COORDINATED])], is_full=True)
    assert closed
    assert "no memory for more accounts" in (reason(closed, OpenAccount(NAMES[0], "USD", 0)) or "")
    assert reason(closed, pay(0, 1)) is None


def test_what_another_writer_can_lead_is_open() -> None:
    rejecting = WriterStatus("a", [], [], rejected=[1, COORDINATOR])
    assert not Admission([rejecting, WriterStatus("b", [led(1)], [COORDINATED])])
    assert not Admission([rejecting, WriterStatus("b", [], [], standing_by=[1, COORDINATOR])])
    assert not Admission()
