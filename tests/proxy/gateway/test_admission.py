"""Admission control rejects only the commands that no writer can accept, before they are sent."""

import pytest
from msgspec.structs import replace

from contracts.coordination import Coordination
from contracts.messages.commands import (
    Caller,
    ChangeAccount,
    Command,
    LinkedTransfer,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.status import (
    FullDestination,
    LeaderlessStream,
    WriterCoordinator,
    WriterPartition,
    WriterStatus,
)
from contracts.partitions import COORDINATOR
from contracts.slot_map import SlotMap
from contracts.subjects import LEASES_STREAM, journal_stream
from proxy.gateway.admission import Admission, QuorumDetector
from proxy.gateway.held import route_of
from tests.support.memos import LARGEST_MEMO

SLOTS = SlotMap(3)
NAMES = {SLOTS.partition_of(name): name for name in "abcdefgh"}
CHOREOGRAPHY, TCC = Coordination.CHOREOGRAPHY, Coordination.TCC


def pay(payer: int, payee: int, protocol: Coordination = CHOREOGRAPHY) -> Transfer:
    return Transfer(NAMES[payer], NAMES[payee], 1, "USD", "t1", protocol)


def split(payer: int, *payees: int) -> Transaction:
    return Transaction(
        "t1", tuple(LinkedTransfer(NAMES[payer], NAMES[to], 1, "USD") for to in payees)
    )


def led(partition: int, *full: tuple[int, bool, str | None]) -> WriterPartition:
    destinations = [FullDestination(*each) for each in full]
    return WriterPartition(partition, 1, 1, 0, 0, 0, "", full=destinations)


def reason(admission: Admission, command: Command) -> str | None:
    return admission.command_reason(command, SLOTS)


COORDINATED = WriterCoordinator("c0", 1, 1, 0, 0)


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (OpenAccount(NAMES[1], "USD", 0), "Partition 1 is out of service"),
        (pay(1, 1), "Partition 1 is out of service"),
        (pay(1, 0), "Partition 1 is out of service"),
        (pay(0, 1), "Partition 1 is out of service"),
        (OpenAccount(NAMES[0], "USD", 0), None),
        (pay(0, 0), None),
        (pay(0, 2, TCC), None),
        (split(0, 2, 1), "Partition 1 is out of service"),
        (split(0, 2, 0), None),
    ],
)
def test_commands_that_need_a_quarantined_partition_are_rejected(
    command: Command, expected: str | None
) -> None:
    admission = Admission([WriterStatus("w", [led(0), led(2)], [COORDINATED], quarantined=[1])])
    assert admission
    detail = reason(admission, command)
    assert detail is None if expected is None else (detail or "").startswith(expected)


def test_protocols_that_need_a_quarantined_coordinator_are_rejected() -> None:
    admission = Admission([WriterStatus("w", [led(0)], [], quarantined=[COORDINATOR])])
    assert "choreography" in (reason(admission, pay(0, 1, TCC)) or "")
    assert reason(admission, pay(0, 1)) is None
    assert reason(admission, pay(0, 0, TCC)) is None
    assert reason(admission, split(0, 1, 2)) is None


def test_transactions_that_wait_for_a_partition_use_no_capacity_of_transfers() -> None:
    transfers = {
        route_of(pay(0, to, protocol), SLOTS) for to in NAMES for protocol in (CHOREOGRAPHY, TCC)
    }
    assert route_of(split(0, 1, 2), SLOTS) not in transfers


def test_a_full_route_rejects_only_its_own_transfers() -> None:
    admission = Admission([WriterStatus("w", [led(0, (1, False, None)), led(2)], [COORDINATED])])
    assert "from partition 0 to partition 1" in (reason(admission, pay(0, 1)) or "")
    for open_protocol in (pay(0, 1, TCC), pay(0, 2), pay(2, 1), pay(1, 0), pay(0, 0)):
        assert reason(admission, open_protocol) is None


def test_a_caller_that_has_used_up_its_share_of_a_route_is_rejected_alone() -> None:
    admission = Admission([WriterStatus("w", [led(0, (1, True, "ann"))], [COORDINATED])])
    callers = Caller("ann", may_debit_any=False), Caller("bob", may_debit_any=False), None
    reasons = [reason(admission, replace(pay(0, 1, TCC), caller=each)) for each in callers]
    assert [each is not None for each in reasons] == [True, False, False]


def test_without_memory_only_new_accounts_holds_and_metadata_are_rejected() -> None:
    admission = Admission([WriterStatus("w", [led(0)], [COORDINATED])], is_full=True)
    assert admission
    for command in (OpenAccount(NAMES[0], "USD", 0), PlaceHold(NAMES[0], "h", 1)):
        assert "no memory for more accounts or holds" in (reason(admission, command) or "")
    assert reason(admission, ChangeAccount(NAMES[0], 1, None, None, None, memo=LARGEST_MEMO))
    assert reason(admission, ChangeAccount(NAMES[0], 1, None, 0, None, memo="")) is None
    assert reason(admission, VoidHold(NAMES[0], "h")) is None
    assert reason(admission, pay(0, 1)) is None


def test_a_partition_that_another_writer_can_lead_admits_commands() -> None:
    rejecting = WriterStatus("a", [], [], quarantined=[1, COORDINATOR])
    assert not Admission([rejecting, WriterStatus("b", [led(1)], [COORDINATED])])
    assert not Admission([rejecting, WriterStatus("b", [], [], standing_by=[1, COORDINATOR])])
    assert not Admission()


def test_without_a_quorum_every_command_is_rejected() -> None:
    admission = Admission([WriterStatus("w", [], [])], has_lost_quorum=True)
    assert admission
    for command in (OpenAccount(NAMES[0], "USD", 0), pay(0, 0), pay(0, 1, TCC), split(0, 1, 2)):
        assert "NATS has no quorum" in (reason(admission, command) or "")


def without_leaders(*streams: str) -> WriterStatus:
    leaderless = [LeaderlessStream(each, needs_all_servers=False) for each in streams]
    return WriterStatus("w", [], [], leaderless_streams=leaderless)


STORING = WriterStatus("s", [], [], has_quorum=True)
STUCK = without_leaders(LEASES_STREAM, journal_stream(0))
WITHOUT_LEASES = without_leaders(LEASES_STREAM)


@pytest.mark.parametrize(
    ("reports", "is_lost"),
    [
        pytest.param([[STUCK], [STUCK]], False, id="an election"),
        pytest.param([[STUCK], [STUCK], [STUCK]], True, id="an outage"),
        pytest.param([[STUCK], [STUCK], [STUCK], [STORING]], False, id="a recovery"),
        pytest.param([[STUCK], [STORING], [STUCK], [STUCK]], False, id="two elections"),
        pytest.param([[STUCK, STORING]] * 3, False, id="one writer is cut off"),
        pytest.param([[STUCK], [], [STUCK], []], True, id="an outage with silent polls"),
        pytest.param([[], [], [STUCK]], False, id="no writer had responded"),
        pytest.param([[WITHOUT_LEASES]] * 3, False, id="only the leases are down"),
    ],
)
def test_the_quorum_is_lost_once_nothing_is_stored_for_longer_than_an_election(
    reports: list[list[WriterStatus]], *, is_lost: bool
) -> None:
    detector = QuorumDetector(outage_ms_max=2)
    for now_ms, writers in enumerate(reports):
        detector.observe(writers, now_ms)
    assert detector.has_lost_quorum is is_lost
