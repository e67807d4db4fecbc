"""Ranges of transfers cross partitions exactly once, through an outbox and an inbox."""

from collections import deque
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    BATCH_FRAME_TRANSFERS_MAX,
    INBOX_OFFSETS_MAX,
    RESEND_TICKS,
    RESEND_TICKS_MAX,
    WAIT_MS_DEFAULT,
)
from contracts.messages.batches import columns_of
from contracts.messages.commands import AccountStatus, Caller, OpenAccount, Transfer
from contracts.messages.events import (
    CreditApplied,
    CreditRejected,
    OutboxSettled,
    TransferDeduplicated,
    TransferForbidden,
    TransferSent,
)
from contracts.messages.frames import (
    DECIDED_BATCH,
    CommandFrame,
    ReceivedBatch,
    StepFrame,
    decode_events,
)
from contracts.messages.steps import Acknowledgement, Credit, CreditRange, Probe, StepMessage
from contracts.rejections import Rejection
from simulation.checks.states import replay, state_of
from tests.support.strategies import examples
from tests.support.transfer_batches import batch_frame_of, queued
from tests.writer.stories import outcome
from tests.writer.world import Cores, changed, opened, outcomes, shake, transfer
from writer.core.machine import CreditCommitGroup, Machine, QueuedBatch, QueuedFrame
from writer.core.snapshot import dump_state, load_state
from writer.service.queue import Queued, next_commit_group, queued_steps

EVERY_SIZE = pytest.mark.parametrize("count", [1, 3, 20], ids=["single", "rows", "columns"])


def payments(payer: str, payee: str, count: int, prefix: str = "t") -> list[Transfer]:
    return [transfer(payer, payee, 1, f"{prefix}{number}") for number in range(count)]


def send(world: Cores, transfers: list[Transfer]) -> list[str]:
    submit = world.command if len(transfers) == 1 else world.transfer_batch
    return [*map(outcome, submit(*transfers))]


@EVERY_SIZE
@pytest.mark.parametrize(
    ("payee", "reason"),
    [
        ("open", None),
        ("frozen", None),
        ("closed", Rejection.TO_ACCOUNT_CLOSED),
        ("missing", Rejection.TO_ACCOUNT_NOT_FOUND),
        ("euro", Rejection.CURRENCY_MISMATCH),
    ],
)
def test_a_credit_is_applied_or_returned_and_a_retry_gets_the_same_outcome(
    count: int, payee: str, reason: Rejection | None
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, open=1, frozen=1, closed=1)
    ids |= {name: world.account(name, 1) for name in ("missing", "euro")}
    world.command(OpenAccount(ids["euro"], "EUR", 0))
    world.command(changed(world, ids["frozen"], AccountStatus.FROZEN))
    world.command(changed(world, ids["closed"], AccountStatus.CLOSED))
    transfers = payments(ids["alice"], ids[payee], count)
    assert send(world, transfers) == ["sent"] * count
    assert world.columns(ids["alice"]) == (-count, 0, count)
    world.deliver_all()
    assert outcomes(world, ids["alice"]) == [reason] * count
    assert world.columns(ids["alice"]) == (0 if reason else -count, 0, 0)
    world.check_settled()
    first = [f"repeated@{sequence}" for sequence, _ in world.decided().values()]
    assert send(world, transfers) == first


def test_a_retry_of_an_unsettled_batch_is_deferred_until_it_settles() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    first, second, *_ = transfers = payments(ids["alice"], ids["bob"], 20)
    conflict = transfer(ids["alice"], ids["bob"], 2, second.transaction_id)
    again = ["deferred", "idempotency_conflict"]
    assert send(world, [*transfers, first, conflict]) == ["sent"] * 20 + again
    assert send(world, [first, conflict]) == ["deferred"] * 2
    assert send(world, [conflict]) == ["idempotency_conflict"]
    world.deliver_all()
    sequence, _ = world.decided()[first.from_account_id, first.transaction_id]
    assert send(world, [first, conflict]) == [f"repeated@{sequence}", "idempotency_conflict"]


def test_deferred_transfers_are_not_stored_and_duplicates_have_no_reference() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0, dave=0)
    far, large, small, own = (
        transfer(ids[payer], ids[payee], amount, reference, memo=reference)
        for payer, payee, amount, reference in [
            ("alice", "bob", 100, "far"),
            ("alice", "dave", 100, "large"),
            ("alice", "dave", 1, "small"),
            ("carol", "bob", 1, "own"),
        ]
    )
    poor = transfer(ids["carol"], ids["bob"], 999, "poor", memo="poor")
    send(world, [far])
    first = world.machines[0].tip.sequence + 1
    assert send(world, [far, large, own, small, poor, poor])[:2] == ["deferred"] * 2
    send(world, [far, large, small])
    stored = [DECIDED_BATCH.decode(data).transfers for data in world.journals[0][-2:]]
    assert [(each.count, each.memos) for each in stored] == [
        (3, ("own", "poor", "")),
        (1, ()),
    ]
    assert world.events(0)[-2] == TransferDeduplicated(ids["carol"], "poor", first + 1)
    check_recoverable(world, 0)


def test_a_retry_in_the_commit_group_that_settles_its_batch_is_not_paid_again() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    transfers = payments(ids["alice"], ids["bob"], 20)
    send(world, transfers)
    world.deliver()
    acknowledgement = QueuedFrame(0, StepFrame("writer", 1, [world.bag.pop().message]))
    retry = QueuedFrame(0, CommandFrame("proxy", 99, [transfers[0]]))
    events = world.decide(0, acknowledgement, retry)
    assert [*map(type, events)] == [OutboxSettled, TransferDeduplicated]


@EVERY_SIZE
def test_a_former_owner_can_retry_what_was_unsettled_when_it_lost_the_account(count: int) -> None:
    world = Cores(2)
    alice, bob = world.account("alice", 0), opened(world, bob=1)["bob"]
    world.command(OpenAccount(alice, "USD", 100, "ann"))
    ann = Caller("ann", may_debit_any=False)
    *transfers, late = (
        Transfer(alice, bob, 1, "USD", f"t{n}", caller=ann) for n in range(count + 1)
    )
    send(world, transfers)
    world.command(changed(world, alice, AccountStatus.OPEN, owner="ben"))
    world.settle()
    events = world.command(transfers[-1], late)
    assert [*map(type, events)] == [TransferDeduplicated, TransferForbidden]


def test_a_whole_batch_of_rejected_credits_with_long_references_is_returned() -> None:
    world, count = Cores(2), BATCH_FRAME_TRANSFERS_MAX
    alice, nobody = world.account("a" * 60, 0), world.account("n" * 60, 1)
    world.command(OpenAccount(alice, "USD", count))
    world.transfer_batch(*(transfer(alice, nobody, 1, f"{n}", memo="r" * 25) for n in range(count)))
    world.deliver_all()
    assert world.is_settled()
    assert world.columns(alice) == (0, 0, 0)


def test_a_full_outbox_delays_only_the_transfers_to_its_partition() -> None:
    world = Cores(3, outbox_capacity=2)
    ids = opened(world, alice=0, bob=1, carol=2)
    transfers = [
        *payments(ids["alice"], ids["bob"], 3),
        transfer(ids["alice"], ids["carol"], 1, "c"),
    ]
    assert send(world, transfers) == ["sent", "sent", "deferred", "sent"]
    assert world.partitions()[0].full_destinations == [], "it may be draining"
    for _ in range(RESEND_TICKS):
        world.tick(0)
    assert world.partitions()[0].full_destinations == [(1, False, None)]
    assert world.partitions()[0].unfinished_count == 3
    assert world.command(transfers[2]) == []
    world.deliver_all()
    assert world.columns(ids["bob"]) == (3, 0, 0)


def test_an_outbox_is_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("writer.core.outbox.outbox.OUTBOX_BYTES_MAX", 200)
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    assert send(world, [transfer(ids["alice"], ids["bob"], 1, memo="r" * 140)]) == ["sent"]
    assert send(world, payments(ids["alice"], ids["bob"], 2, "u")) == ["deferred"] * 2


def test_a_waiting_transfer_that_is_no_longer_resent_never_executes() -> None:
    world = Cores(2, outbox_capacity=1)
    ids = opened(world, alice=0, bob=1)
    world.command(*payments(ids["alice"], ids["bob"], 2))
    world.now_ms += WAIT_MS_DEFAULT + 1
    world.settle()
    assert world.columns(ids["bob"]) == (1, 0, 0)


def test_a_leaderless_partition_gets_probes_and_then_one_copy_of_what_was_lost() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    send(world, payments(ids["alice"], ids["bob"], 20))
    world.lose_all()
    for _ in range(3 * RESEND_TICKS_MAX):
        world.tick(0)
    assert {sent.message for sent in world.bag} == {Probe(0, 0, 20)}
    for _ in range(2 * len(world.bag)):
        world.deliver()
    assert [type(sent.message) for sent in world.bag] == [CreditRange]


def test_a_lost_acknowledgement_is_covered_by_the_next_unless_it_had_a_rejection() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1) | {"nobody": world.account("nobody", 1)}
    for number, payee in enumerate(("bob", "bob", "nobody", "bob")):
        world.command(transfer(ids["alice"], ids[payee], 1, f"t{number}"))
    for _ in range(4):
        world.deliver()
    del world.bag[::2]
    world.deliver_all()
    assert outcomes(world, ids["alice"]) == [None, None]
    world.settle()
    assert outcomes(world, ids["alice"])[2:] == [Rejection.TO_ACCOUNT_NOT_FOUND, None]


@pytest.mark.slow
def test_a_full_outbox_returns_its_oldest_credit_although_all_acknowledgements_are_lost() -> None:
    """If the inbox forgot the rejection, the payer would lose an amount that nobody received."""
    world = Cores(2)
    alice, bob = world.account("alice", 0), opened(world, bob=1)["bob"]
    world.command(OpenAccount(alice, "USD", 2 * INBOX_OFFSETS_MAX))
    world.command(transfer(alice, world.account("nobody", 1), 500, "rejected"))
    count = 0
    while size := min(world.partitions()[0].outboxes.capacity(1, "new"), BATCH_FRAME_TRANSFERS_MAX):
        caller = Caller(f"from-{count}", may_debit_any=True)
        batch = payments(alice, bob, size, f"{count}-")
        world.transfer_batch(*(replace(each, caller=caller) for each in batch))
        count += size
    assert count == INBOX_OFFSETS_MAX - 1, "many callers have filled the outbox"
    for _ in range(len(world.bag)):
        world.deliver()
    world.lose_all()
    assert world.columns(bob) == (count, 0, 0)
    world.settle()
    assert world.columns(alice) == (-count, 0, 0)
    world.check_settled()


@EVERY_SIZE
def test_credits_pass_a_lock_but_leave_the_headroom_of_its_vote(count: int) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    bank = world.account("bank", 1)
    world.command(OpenAccount(bank, "USD", AMOUNT_MINOR_MAX))
    world.command(transfer(bank, ids["bob"], AMOUNT_MINOR_MAX - 30 - (count - 1)))
    world.command(transfer(ids["alice"], ids["bob"], 30, "vote", Coordination.TWO_PHASE_COMMIT))
    while getattr(world.bag[0].message, "step", None) is not Step.COMMIT_CREDIT:
        world.deliver()
    world.lose_all()
    payer = opened(world, payer=0)["payer"]
    send(world, payments(payer, ids["bob"], count))
    world.restart(1)
    credits_ = [
        type(event)
        for event in world.deliver_all()
        if isinstance(event, CreditApplied | CreditRejected)
    ]
    assert credits_ == [CreditApplied] * (count - 1) + [CreditRejected]
    world.settle()
    assert world.columns(ids["bob"]) == (AMOUNT_MINOR_MAX, 0, 0)


def test_what_a_batch_sends_fits_in_64_bits() -> None:
    world = Cores(2)
    top, bank, bob = world.account("top", 0), world.account("bank", 0), world.account("bob", 1)
    world.command(*(OpenAccount(each, "USD", AMOUNT_MINOR_MAX) for each in (top, bank)))
    world.command(transfer(bank, top, AMOUNT_MINOR_MAX), transfer(top, bob, AMOUNT_MINOR_MAX - 1))
    assert send(world, payments(top, bob, 2, "u")) == ["sent", "balance_limit_exceeded"]


def test_a_forged_batch_that_lists_a_remote_payee_twice_cannot_overflow_its_balance() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, top=1)
    top, bank = ids["top"], world.account("bank", 1)
    world.command(OpenAccount(bank, "USD", AMOUNT_MINOR_MAX))
    world.command(transfer(bank, top, AMOUNT_MINOR_MAX - 10))
    honest = batch_frame_of(payments(ids["alice"], top, 10) + payments(ids["alice"], "x", 10, "u"))
    forged = replace(honest, account_ids=f"{ids['alice']} {top} {top}")
    machine, arrived = world.machines[0], QueuedBatch(1, forged, columns_of(forged))
    decision = machine.decide_batch(arrived, machine.batch(arrived, world.now_ms), {})
    assert decision is not None
    world.bag += decision.outgoing
    world.deliver_all()
    assert world.columns(top) == (AMOUNT_MINOR_MAX, 0, 0)
    assert world.columns(ids["alice"]) == (-10, 0, 0)


def test_waiting_ranges_of_all_senders_share_a_frame_that_is_dated_after_them() -> None:
    world = Cores(3)
    ids = opened(world, alice=0, bob=1, carol=2)
    send(world, payments(ids["alice"], ids["carol"], 20))
    send(world, payments(ids["bob"], ids["carol"], 20))
    send(world, payments(ids["alice"], ids["carol"], 1, "single"))
    send(world, payments(ids["alice"], ids["carol"], 20, "behind"))
    steps: list[StepMessage] = [sent.message for sent in world.bag]
    buffer = deque[Queued](queued_steps(0, StepFrame("w", 1, [step], 9_000)) for step in steps)
    buffer.insert(1, queued(payments(ids["carol"], ids["bob"], 1)))
    commit_group = next_commit_group(buffer)
    assert isinstance(commit_group, CreditCommitGroup)
    decision = world.machines[2].decide_credits(commit_group.ranges, world.now_ms)
    frame = decode_events(decision.data or b"")
    assert isinstance(frame, ReceivedBatch)
    assert ([received.sender for received in frame.ranges], frame.at_ms) == ([0, 1], 9_000)
    assert len(buffer) == 3, "a range doesn't overtake its sender's single credit"
    assert [sent.message for sent in decision.outgoing] == [
        Acknowledgement(2, 0, 20, decision.tip.sequence)
    ] * 2


def test_credits_and_acknowledgements_share_a_frame_with_commands() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 1))
    credit = Credit(ids["bob"], ids["alice"], 1, "USD", "t1", 1, 0)
    steps = QueuedFrame(0, StepFrame("writer", 1, [credit, Acknowledgement(1, 0, 1, 3)]))
    command = CommandFrame("proxy", 99, [transfer(ids["alice"], ids["bob"], 1, "t2")])
    events = world.decide(0, steps, QueuedFrame(0, command))
    assert [*map(type, events)] == [CreditApplied, OutboxSettled, TransferSent]


def check_recoverable(world: Cores, partition: int) -> None:
    """Assert that a replay and a snapshot both equal the live machine, then lead from either."""
    live, restored = world.machines[partition], Machine(partition, world.slots)
    load_state(restored, dump_state(live, 1))
    replayed = Machine(partition, world.slots)
    for data in world.journals[partition]:
        replay(replayed, data)
    assert state_of(live.rules) == state_of(replayed.rules) == state_of(restored.rules)
    unsettled = live.partition.layer.keys.claims
    assert unsettled == replayed.partition.layer.keys.claims == restored.partition.layer.keys.claims


@examples(60)
@given(st.integers(0, 2**32))
def test_batches_have_their_serial_outcomes_under_loss_duplication_reordering_and_crashes(
    seed: int,
) -> None:
    """The payers share a partition; they pay each other, and accounts that may not exist."""
    rng, world, serial = Random(seed), Cores(3), Cores(1)
    payers = [world.account(f"payer{n}-", 0) for n in range(3)]
    payees = [*payers, *(world.account(f"payee{n}-", 1 + n % 2) for n in range(6))]
    for account_id in payees[:-2]:
        opening = OpenAccount(account_id, "USD", rng.choice([0, 30, 200, 9_000]))
        world.command(opening)
        serial.command(opening)
    for number in range(3):
        rest = [
            transfer(
                rng.choice(payers),
                rng.choice(payees),
                rng.choice([1, 2, 25]),
                f"t{number}-{rng.randrange(200)}",
                memo=rng.choice(["", "é"]),
            )
            for _ in range(rng.choice([1, 8, 90]))
        ]
        serial.command(*rest)
        faulty_attempts = 8  # some batches take dozens, and every crash replays them all
        while rest:
            events = world.transfer_batch(*rest)
            rest = [
                each
                for each, event in zip(rest, events, strict=True)
                if outcome(event) == "deferred"
            ]
            if faulty_attempts:
                faulty_attempts -= 1
                shake(world, rng, 10)
            else:
                world.settle()
        check_recoverable(world, rng.randrange(3))
    world.settle()
    world.check_settled()
    completed = [
        {key: reason is None for key, (_, reason) in each.decided().items()}
        for each in (world, serial)
    ]
    assert completed[0] == completed[1]
    assert [*map(world.columns, payees[:-2])] == [*map(serial.columns, payees[:-2])]
