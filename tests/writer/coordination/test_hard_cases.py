"""The hard cases of cross-partition transfers, one test each."""

import pytest

from contracts.coordination import Coordination, Step
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    CALLER_WAITING_COMMANDS_MAX,
    DUE_EVENTS_MAX,
    RESEND_TICKS,
    RESERVATION_MS,
    STEP_RESPONSE_TICKS_MAX,
    WAIT_MS_DEFAULT,
)
from contracts.messages.commands import OpenAccount
from contracts.messages.events import (
    CoordinationTimedOut,
    CreditRejected,
    Event,
    StepTaken,
    TransferCompleted,
    TransferDeduplicated,
    TransferFinished,
    TransferRejected,
    TransferSent,
)
from contracts.messages.frames import EVENT_FRAME
from contracts.messages.steps import StepResponse, TakeStep, Tick
from contracts.partitions import COORDINATOR
from contracts.protocols import PROTOCOLS
from contracts.rejections import Rejection
from tests.writer.world import COORDINATED, Cores, opened, outcomes, transfer
from writer.core.accounts.keys import content_of


@pytest.mark.parametrize(
    ("protocol", "requested", "aborts"),
    [
        (Coordination.TCC, Step.TRY_CREDIT, Step.CANCEL_CREDIT),
        (Coordination.TCC, Step.TRY_DEBIT, Step.CANCEL_DEBIT),
        (Coordination.TWO_PHASE_COMMIT, Step.PREPARE_CREDIT, Step.ABORT_CREDIT),
        (Coordination.TWO_PHASE_COMMIT, Step.PREPARE_DEBIT, Step.ABORT_DEBIT),
    ],
)
def test_a_try_that_its_cancel_overtook_has_no_effect(
    protocol: Coordination, requested: Step, aborts: Step
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    world.deliver()  # to the coordinator
    suspended: TakeStep | None = None
    for _ in range(4):
        for each in list(world.bag):
            if isinstance(each.message, TakeStep) and each.message.step is requested:
                suspended, partition = each.message, each.partition
                world.bag.remove(each)
        if world.bag:
            world.deliver()
    assert suspended is not None
    world.give_up()
    world.bag = [each for each in world.bag if getattr(each.message, "step", None) is not requested]
    world.deliver(aborts)
    world.bag.clear()
    assert world.step(partition, suspended) == []
    (response,) = (each.message for each in world.bag)
    assert isinstance(response, StepResponse)
    assert response.reason is not None
    world.settle()
    assert outcomes(world, ids["alice"]) == [Rejection.COORDINATION_TIMED_OUT]
    world.check_settled()


@pytest.mark.parametrize("protocol", [Coordination.TCC, Coordination.TWO_PHASE_COMMIT])
def test_a_transfer_is_aborted_if_a_partition_never_responds(protocol: Coordination) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    world.deliver()  # to the coordinator
    events: list[Event] = []
    for _ in range(STEP_RESPONSE_TICKS_MAX + 1):
        world.lose_all()
        assert list(world.machines[COORDINATOR].rules.pending_requests())
        events += world.tick(COORDINATOR)
    assert [type(event) for event in events] == [CoordinationTimedOut]


def test_a_reservation_is_not_available_and_expires_on_its_own() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=Coordination.TCC))
    world.deliver()
    world.deliver(Step.TRY_DEBIT)
    assert world.columns(ids["alice"]) == (0, 30, 0)
    world.lose_all()
    other = world.account("other", 0)
    world.command(OpenAccount(other, "USD", 0))
    assert world.command(transfer(ids["alice"], other, 71, "t2")) == []
    world.now_ms += RESERVATION_MS
    (expired, done) = world.command(transfer(ids["alice"], other, 71, "t3"))
    assert expired == TransferFinished(
        ids["alice"], "t1", Step.EXPIRE_DEBIT, Rejection.HOLD_EXPIRED
    )
    assert isinstance(done, TransferCompleted)
    world.settle()
    assert world.columns(ids["alice"]) == (-71, 0, 0)
    world.check_settled()


def test_a_confirmation_after_the_expiry_is_rejected_and_the_payee_gets_nothing() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=Coordination.TCC))
    while not any(
        isinstance(each.message, TakeStep) and each.message.step is Step.CONFIRM_DEBIT
        for each in world.bag
    ):
        world.deliver()
    world.now_ms += RESERVATION_MS
    world.settle()
    assert outcomes(world, ids["alice"]) == [Rejection.HOLD_EXPIRED]
    assert world.columns(ids["alice"]) == world.columns(ids["bob"]) == (0, 0, 0)
    world.check_settled()


def test_commands_on_a_locked_account_wait_in_order() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0)
    world.command(transfer(ids["alice"], ids["bob"], 60, protocol=Coordination.TWO_PHASE_COMMIT))
    while not any(isinstance(event, StepTaken) for event in world.deliver()):
        pass
    first = transfer(ids["alice"], ids["carol"], 30, "t2")
    second = transfer(ids["alice"], ids["carol"], 30, "t3")
    free = transfer(ids["carol"], ids["bob"], 1, "t4")
    assert world.command(first, second, free, first) == [
        TransferSent(ids["carol"], ids["bob"], 1, "USD", "t4", 1, 0)
    ]
    events = world.deliver_all()
    outcome = [type(each) for each in events if getattr(each, "transaction_id", "") in {"t2", "t3"}]
    assert outcome == [TransferCompleted, TransferRejected]
    assert world.columns(ids["alice"]) == (-90, 0, 0)
    assert world.machines[0].waits.blocked_weight == 0
    world.settle()
    world.check_settled()


@pytest.mark.parametrize("ahead_ms", [0, 3_600_000])
def test_an_abandoned_command_does_not_wait_for_a_lock_indefinitely(ahead_ms: int) -> None:
    """Its client may have been told that the transfer will never happen.

    The journal's time may stand still, because a writer's clock was wrong before.
    """
    world = Cores(2, now_ms=1_000 + ahead_ms)
    ids = opened(world, alice=0, bob=1, carol=0)
    world.now_ms -= ahead_ms
    world.command(transfer(ids["alice"], ids["bob"], 60, protocol=Coordination.TWO_PHASE_COMMIT))
    while not any(isinstance(event, StepTaken) for event in world.deliver()):
        pass
    given_up, sent_again = (transfer(ids["alice"], ids["carol"], 1, name) for name in ("t2", "t3"))
    assert world.command(given_up, sent_again) == []
    world.now_ms += WAIT_MS_DEFAULT
    assert world.command(sent_again) == []
    world.now_ms += 1
    events = world.deliver_all()
    done = [each.transaction_id for each in events if isinstance(each, TransferCompleted)]
    assert done == ["t3"]


def test_an_abandoned_command_is_dropped_even_after_a_second_lock() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0)
    first, second = (
        transfer(ids["alice"], ids["bob"], 1, name, Coordination.TWO_PHASE_COMMIT)
        for name in ("t1", "t2")
    )
    steps = {
        (step, each.transaction_id): TakeStep(step, *content_of(each), COORDINATOR)
        for step in (Step.PREPARE_DEBIT, Step.COMMIT_DEBIT)
        for each in (first, second)
    }
    world.command(first, second)
    assert len(world.step(0, steps[Step.PREPARE_DEBIT, "t1"])) == 1
    assert world.step(0, steps[Step.PREPARE_DEBIT, "t2"]) == []
    assert world.command(transfer(ids["alice"], ids["carol"], 1, "given-up")) == []
    world.now_ms += WAIT_MS_DEFAULT
    events = world.step(0, steps[Step.COMMIT_DEBIT, "t1"])
    assert [type(each) for each in events] == [TransferFinished, StepTaken], "locked again"
    world.now_ms += 1
    events = world.step(0, steps[Step.COMMIT_DEBIT, "t2"])
    assert [type(each) for each in events] == [TransferFinished]
    assert world.machines[0].waits.blocked_weight == 0


def test_opposite_2pc_transfers_do_not_deadlock() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    protocol = Coordination.TWO_PHASE_COMMIT
    for number in range(5):
        world.command(transfer(ids["alice"], ids["bob"], 10, f"there{number}", protocol))
        world.command(transfer(ids["bob"], ids["alice"], 1, f"back{number}", protocol))
    world.deliver_all()  # no time passes
    assert world.is_settled()
    assert world.columns(ids["alice"]) == (-45, 0, 0)


def test_waiting_commands_are_bounded() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0)
    world.command(transfer(ids["alice"], ids["bob"], 60, protocol=Coordination.TWO_PHASE_COMMIT))
    while not any(isinstance(event, StepTaken) for event in world.deliver()):
        pass
    for number in range(CALLER_WAITING_COMMANDS_MAX + 10):
        world.command(transfer(ids["alice"], ids["carol"], 1, f"w{number}"))
    assert world.machines[0].waits.blocked_weight == CALLER_WAITING_COMMANDS_MAX
    world.settle()
    assert world.columns(ids["carol"])[0] == 40


def test_a_refund_always_fits() -> None:
    """Amounts that the payer receives in the meantime must leave headroom for the refund."""
    world = Cores(2)
    top = world.account("top", 0)
    bank = world.account("bank", 0)
    world.command(OpenAccount(top, "USD", 0), OpenAccount(bank, "USD", AMOUNT_MINOR_MAX))
    world.command(transfer(bank, top, AMOUNT_MINOR_MAX, "all"))
    world.command(transfer(top, bank, 10, "ten"))
    world.command(transfer(bank, top, 10, "ten"))
    world.command(transfer(top, world.account("nobody", 1), 10, "rejected"))
    (event,) = world.command(transfer(bank, top, 1, "more"))
    assert isinstance(event, TransferRejected)
    world.settle()
    assert outcomes(world, top) == [Rejection.TO_ACCOUNT_NOT_FOUND]
    assert world.columns(top) == (AMOUNT_MINOR_MAX, 0, 0)


@pytest.mark.parametrize("protocol", [Coordination.TCC, Coordination.CHOREOGRAPHY])
def test_held_and_reserved_amounts_fit_in_64_bits(protocol: Coordination) -> None:
    """Funds may be almost 2^64: a balance of 2^63 - 1 with an overdraft of as much."""
    world = Cores(2)
    top, bank = world.account("top", 0), world.account("bank", 0)
    world.command(*(OpenAccount(each, "USD", AMOUNT_MINOR_MAX) for each in (top, bank)))
    world.command(transfer(bank, top, AMOUNT_MINOR_MAX, "all"))
    payees = [world.account(name, 1) for name in ("x", "y")]
    world.command(*(OpenAccount(each, "USD", 0) for each in payees))
    for payee in payees:
        world.command(transfer(top, payee, AMOUNT_MINOR_MAX, f"to-{payee}", protocol))
    world.deliver_all()
    rejected = [
        event.reason
        for event in world.events(0)
        if isinstance(event, TransferFinished | TransferRejected) and event.reason is not None
    ]
    assert rejected == [Rejection.BALANCE_LIMIT_EXCEEDED]
    world.settle()
    assert world.columns(top) == (0, 0, 0)


def test_a_rejected_credit_stays_rejected_when_the_account_is_opened_later() -> None:
    world = Cores(2)
    ids = opened(world, alice=0)
    late = world.account("late", 1)
    world.command(transfer(ids["alice"], late, 10))
    (credit,) = world.bag
    assert isinstance(world.deliver()[0], CreditRejected)
    world.command(OpenAccount(late, "USD", 0))
    assert world.step(credit.partition, credit.message) == []
    world.settle()
    assert world.columns(late) == world.columns(ids["alice"]) == (0, 0, 0)


def test_the_coordinator_recovers_from_a_crash_in_each_stage_of_each_protocol() -> None:
    reached = set()
    for protocol in COORDINATED:
        for payee in ("bob", "nobody"):
            for dies_at in range(12):
                world = Cores(2)
                ids = opened(world, alice=0, bob=1) | {"nobody": world.account("nobody", 1)}
                world.command(transfer(ids["alice"], ids[payee], 10, protocol=protocol))
                world.command(transfer(ids["alice"], ids[payee], 10, "t2", protocol))
                for _ in range(dies_at):
                    if world.bag:
                        world.deliver()
                running = [each.phase for each in world.coordinator().running.values()]
                reached |= {(protocol, phase.stage) for phase in running}
                world.restart(COORDINATOR)
                world.lose_all()
                assert [each.phase for each in world.coordinator().running.values()] == running
                world.settle()
                world.check_settled()
    missing = {
        (protocol, stage) for protocol in COORDINATED for stage in PROTOCOLS[protocol].stages
    } - reached
    # Reached only by other orders of messages: the simulation counts them.
    assert len(missing) <= 4, missing


def test_a_coordinator_that_was_down_resends_before_it_aborts_a_transfer() -> None:
    """A failover must look like latency: the coordinator's own absence doesn't count."""
    for protocol in (Coordination.TCC, Coordination.TWO_PHASE_COMMIT):
        world = Cores(2)
        ids = opened(world, alice=0, bob=1)
        world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
        begin = world.bag.pop()
        world.now_ms += 60_000
        stale = [Tick(world.machines[COORDINATOR].tip.epoch) for _ in range(240)]
        world.restart(COORDINATOR)
        world.step(COORDINATOR, begin.message, *stale)
        world.settle()
        assert outcomes(world, ids["alice"]) == [None]


def test_a_command_that_waits_for_a_lock_is_forgotten_with_the_epoch() -> None:
    """Its sender resends it to the next leader."""
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0)
    world.command(transfer(ids["alice"], ids["bob"], 60, protocol=Coordination.TWO_PHASE_COMMIT))
    while not any(isinstance(event, StepTaken) for event in world.deliver()):
        pass
    late = transfer(ids["alice"], ids["carol"], 30, "t2")
    assert world.command(late) == []
    world.restart(0)
    world.settle()
    assert world.columns(ids["carol"]) == (0, 0, 0)
    (done,) = world.command(late)
    assert isinstance(done, TransferCompleted)


def test_many_reservations_that_end_at_once_end_in_frames_of_bounded_size() -> None:
    world = Cores(2)
    ids = opened(world, bob=1)
    rich = world.account("rich-with-a-long-name-" + "x" * 30, 0)
    world.command(OpenAccount(rich, "USD", AMOUNT_MINOR_MAX))
    count = 3 * DUE_EVENTS_MAX
    for number in range(count):
        name = f"{number:04}" + "n" * 60
        world.command(transfer(rich, ids["bob"], 1, name, Coordination.TCC))
        world.step(0, TakeStep(Step.TRY_DEBIT, rich, ids["bob"], 1, "USD", name, COORDINATOR))
    world.bag.clear()
    world.now_ms += RESERVATION_MS
    epoch = world.machines[0].tip.epoch
    for _ in range(2):  # a frame may come late: each lets the time pass
        world.step(0, *[Tick(epoch) for _ in range(500)])
    frames = [EVENT_FRAME.decode(data) for data in world.journals[0][-2:]]
    assert [len(frame.events) for frame in frames] == [DUE_EVENTS_MAX, DUE_EVENTS_MAX]
    assert [len(frame.sources) for frame in frames] == [2, 2]


def test_unfinished_coordinated_transfers_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    protocol = Coordination.TCC
    monkeypatch.setattr("writer.core.coordination.branches.DESTINATION_TRANSFERS_MAX", 10)
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0)
    sent = [transfer(ids["alice"], ids["bob"], 1, f"t{number}", protocol) for number in range(12)]
    started = [event for each in sent for event in world.command(each)]
    assert len(started) == 10
    assert len(world.command(sent[0])) == 1, "a duplicate is recorded"
    assert len(world.command(transfer(ids["alice"], ids["carol"], 1, "near"))) == 1
    world.settle()
    assert len([event for each in sent for event in world.command(each)]) == 12
    world.settle()
    assert world.columns(ids["bob"])[0] == 12


def test_a_duplicate_gets_its_response_while_its_account_is_locked() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0)
    near = transfer(ids["alice"], ids["carol"], 5, "near")
    far = transfer(ids["bob"], ids["alice"], 5, "far")
    world.command(near)
    world.command(far)
    credit = world.bag[0]
    world.settle()
    world.command(transfer(ids["alice"], ids["bob"], 60, protocol=Coordination.TWO_PHASE_COMMIT))
    while not world.partitions()[0].layer.reservations.locks:
        world.deliver()
    (again,) = world.command(near)
    assert isinstance(again, TransferDeduplicated)
    before = len(world.bag)
    assert world.step(credit.partition, credit.message) == []
    assert len(world.bag) == before + 1, "the credit's response is replayed"
    world.settle()


def test_a_saga_cannot_spend_the_funds_that_a_2pc_vote_relied_on() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 70, "voted", Coordination.TWO_PHASE_COMMIT))
    world.deliver()  # to the coordinator
    world.deliver(Step.PREPARE_DEBIT)
    assert world.command(transfer(ids["alice"], ids["bob"], 70, "late")) == []
    events = world.deliver_all()
    (rejected,) = (each for each in events if isinstance(each, TransferRejected))
    assert (rejected.transaction_id, rejected.reason) == ("late", Rejection.INSUFFICIENT_FUNDS)
    assert world.columns(ids["alice"]) == (-70, 0, 0)


@pytest.mark.parametrize("silent", [Step.PREPARE_DEBIT, Step.PREPARE_CREDIT])
@pytest.mark.parametrize(("payer", "payee"), [("alice", "bob"), ("bob", "alice")])
def test_2pc_aborts_if_either_vote_is_missing_in_either_lock_order(
    silent: Step, payer: str, payee: str
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids[payer], ids[payee], 30, protocol=Coordination.TWO_PHASE_COMMIT))
    while getattr(world.bag[0].message, "step", None) is not silent:
        world.deliver()
    world.give_up()
    world.lose_all()
    world.settle()
    assert outcomes(world, ids[payer]) == [Rejection.COORDINATION_TIMED_OUT]
    world.check_settled()


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_rejected_transfer_is_undone_without_waiting_for_a_resend(protocol: Coordination) -> None:
    world = Cores(2)
    ids = opened(world, alice=0)
    world.command(transfer(ids["alice"], world.account("nobody", 1), 30, protocol=protocol))
    world.deliver_all()
    assert world.is_settled()
    world.check_settled()


def test_a_lost_step_is_resent_at_the_first_resend_interval() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30))
    world.lose_all()
    for _ in range(RESEND_TICKS):
        assert not world.bag
        world.tick(0)
    world.deliver_all()
    assert outcomes(world, ids["alice"]) == [None]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("reason", [None, Rejection.TO_ACCOUNT_CLOSED])
def test_a_response_to_a_step_that_the_payer_did_not_request_is_ignored(
    protocol: Coordination, reason: Rejection | None
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    assert world.step(0, StepResponse(Step.TRY_CREDIT, ids["alice"], "t1", reason)) == []
    world.settle()
    assert outcomes(world, ids["alice"]) == [None]


def test_a_commit_cannot_be_rejected() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=Coordination.TWO_PHASE_COMMIT))
    while getattr(world.bag[0].message, "step", None) is not Step.COMMIT_CREDIT:
        world.deliver()
    rejection = StepResponse(Step.COMMIT_CREDIT, ids["alice"], "t1", Rejection.CANCELLED)
    assert world.step(COORDINATOR, rejection) == []
    world.settle()
    assert outcomes(world, ids["alice"]) == [None]
