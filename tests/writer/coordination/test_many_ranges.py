"""Ranges that share a commit group have the same outcomes as if each had one of its own."""

from collections import deque
from typing import Any

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.limits import AMOUNT_MINOR_MAX, BATCH_FRAME_TRANSFERS_MAX
from contracts.messages.batches import ReceivedRange, transfers_of
from contracts.messages.commands import AccountStatus, Limits, OpenAccount, Transfer
from contracts.messages.events import CreditApplied, Event, OutboxSettled, TransferDeduplicated
from contracts.messages.frames import RECEIVED_BATCH, STEP_FRAME, CommandFrame, StepFrame
from contracts.messages.steps import Acknowledgement, Credit, CreditRange
from contracts.rejections import Rejection
from contracts.subjects import step_subject
from infra.broker.port import StoredMessage
from reader.core.batch_rows import ReceivedRows
from reader.core.rows import TransferRow
from tests.support.strategies import examples
from tests.support.transfer_batches import batch_frame_of
from tests.writer.world import Cores, changed, opened, transfer
from writer.core.accounts.keys import content_of
from writer.core.machine import CreditCommitGroup, Decision, QueuedFrame
from writer.service.queue import next_commit_group, queued_frames

PAYEES = ["open", "frozen", "closed", "missing", "euro", "capped", "full"]
PEERS = st.integers(1, 3)


def wallet() -> tuple[Cores, dict[str, str]]:
    """Return four partitions, and the first one's PAYEES. `capped` and `full` have room for 10."""
    world = Cores(4)
    ids = {name: world.account(name, 0) for name in [*PAYEES, "bank"]}
    opened(world, open=0, frozen=0, closed=0, full=0)
    world.command(
        OpenAccount(ids["euro"], "EUR", 100),
        OpenAccount(ids["capped"], "USD", 100, limits=Limits(max_balance_minor=10)),
        OpenAccount(ids["bank"], "USD", AMOUNT_MINOR_MAX),
        transfer(ids["bank"], ids["full"], AMOUNT_MINOR_MAX - 10),
        changed(world, ids["frozen"], AccountStatus.FROZEN),
        changed(world, ids["closed"], AccountStatus.CLOSED),
    )
    return world, ids


def receive(world: Cores, *frames: StepFrame) -> Decision:
    """Pass ranges through the first partition's queue, and decide them as one commit group."""
    messages = [StoredMessage(1, 1, step_subject(0), STEP_FRAME.encode(each)) for each in frames]
    buffer = deque(queued_frames(0, messages))
    commit_group = next_commit_group(buffer)
    assert isinstance(commit_group, CreditCommitGroup)
    assert not buffer
    decision = world.machines[0].decide_credits(commit_group.ranges, world.now_ms)
    if decision.data is not None:
        world.journals[0].append(decision.data)
    return decision


def frame_of(credits_: CreditRange, at_ms: int = 0) -> StepFrame:
    return StepFrame("writer", 1, [credits_], at_ms)


def ranges_in(decision: Decision) -> list[ReceivedRange]:
    return RECEIVED_BATCH.decode(decision.data).ranges if decision.data else []


def state(world: Cores) -> list[bytes]:
    """Return the first partition's snapshot and its idempotency records."""
    partition = world.machines[0].partition
    partition.outcomes.gather()
    return [*partition.dump_state(), *sorted(map(bytes, partition.outcomes.memtable.all))]


# --- credits ---

_CREDITS = st.tuples(
    st.sampled_from(PAYEES), st.sampled_from([1, 4, 5, 6, 10, 11, 2**62, AMOUNT_MINOR_MAX])
)
_RANGES = st.tuples(
    PEERS,
    st.sampled_from([0, 0, 0, 0, -2, -1, 1]),  # from the next offset: a duplicate, or a gap
    st.sampled_from(["USD", "USD", "USD", "EUR"]),
    st.lists(_CREDITS, min_size=1, max_size=4),
)


@examples(60)
@given(st.lists(_RANGES, min_size=2, max_size=8))
@example([(sender, 0, "USD", [("capped", 5), ("full", 5)]) for sender in (1, 2, 3)])
@example([(sender, 0, "USD", [("open", 2**62)]) for sender in (1, 2, 3, 1)])
@example([(1, shift, "USD", [("frozen", 1), ("closed", 1)]) for shift in (0, -2, 1, 0)])
@example([(1, 0, currency, [("open", 1), ("euro", 1)]) for currency in ("USD", "EUR", "USD")])
def test_ranges_that_are_decided_together_end_like_single_ranges_and_like_single_credits(
    drawn: list[tuple[int, int, str, list[tuple[str, int]]]],
) -> None:
    together, ids = wallet()
    by_range, _ = wallet()
    by_credit, _ = wallet()
    frames = []
    expected_ranges = []
    for sender, shift, currency, rows in drawn:
        first_offset = by_credit.machines[0].partition.inboxes.next_offset(sender) + shift
        batch = batch_frame_of(
            [Transfer("payer", ids[name], amount, currency, name) for name, amount in rows]
        )
        frames.append(frame_of(CreditRange(sender, first_offset, batch)))
        expected_ranges += ranges_in(receive(by_range, frames[-1]))
        if shift == 0:
            for offset, sent in enumerate(transfers_of(batch), first_offset):
                by_credit.step(0, Credit(*content_of(sent), sender, offset))

    assert ranges_in(receive(together, *frames)) == expected_ranges
    assert together.events(0) == by_credit.events(0)
    assert state(together) == state(by_credit)
    together.restart(0)
    assert state(together) == state(by_credit)


def _indexes(*values: int) -> bytes:
    return np.array(values, "<u4").tobytes()


@pytest.mark.parametrize("position", [0, 1, 2])
@pytest.mark.parametrize(
    "damage",
    [
        {"payees": _indexes(1, 3)},  # the payee of the next range
        {"payees": _indexes(1, 2**32 - 1)},  # or, after a wraparound, that of the previous one
        {"payers": _indexes(0, 2)},
        {"payers": _indexes(0)},
        {"id_ends": _indexes(2, 3)},
        {"id_ends": _indexes(2, 5)},
        {"id_ends": _indexes(2**32 - 1, 4)},
        {"amounts_minor": np.array([1, -1], "<i8").tobytes()},
        {"account_ids": "payer "},
        {"account_ids": "payer é"},
        {"transaction_ids": "t1t\0"},
        {"currency": "ÜSD"},
        {"memos": ("one",)},
    ],
    ids=lambda damage: next(iter(damage)),
)
def test_an_invalid_range_affects_neither_its_neighbours_nor_the_clock(
    damage: dict[str, Any], position: int
) -> None:
    attacked, ids = wallet()
    spared, _ = wallet()
    batch = batch_frame_of([transfer("payer", ids["open"], 1, name) for name in ("t1", "t2")])
    frames = [frame_of(CreditRange(sender, 0, batch)) for sender in (1, 2)]
    expected = receive(spared, *frames)
    invalid = frame_of(CreditRange(3, 0, replace(batch, **damage)), at_ms=9_000)
    frames.insert(position, invalid)
    assert receive(attacked, *frames) == expected


def test_a_negative_offset_from_a_new_sender_does_not_stop_the_partition() -> None:
    world, ids = wallet()
    batch = batch_frame_of([transfer("payer", ids["open"], 1)])
    decision = receive(world, frame_of(CreditRange(1, -1, batch)))
    assert (decision.data, decision.outgoing) == (None, [])


def test_an_invalid_duplicate_is_not_acknowledged() -> None:
    world, ids = wallet()
    batch = batch_frame_of([transfer("payer", ids["open"], 1)])
    receive(world, frame_of(CreditRange(1, 0, batch)))
    decision = receive(world, frame_of(CreditRange(1, 0, replace(batch, payees=_indexes(2)))))
    assert (decision.data, decision.outgoing) == (None, [])


def test_ranges_that_together_list_more_accounts_than_a_batch_may_are_applied_and_read() -> None:
    world, ids = wallet()
    batch = batch_frame_of([transfer("payer", ids["open"], 1)])
    padded = replace(batch, account_ids=batch.account_ids + " x" * BATCH_FRAME_TRANSFERS_MAX)
    decision = receive(world, *(frame_of(CreditRange(sender, 0, padded)) for sender in (1, 2)))
    rows = ReceivedRows(RECEIVED_BATCH.decode(decision.data or b""), np.zeros(len(ids), np.int64))
    last = rows.until(decision.tip.sequence)
    assert isinstance(last, TransferRow)
    assert (last.remote_id, last.payee_balance_minor) == ("payer", 2)


# --- settlements ---


def sending_wallet() -> tuple[Cores, list[Transfer]]:
    """Return a wallet in which `capped`, and then `euro`, has sent 3 transfers to each peer."""
    world, ids = wallet()
    sent = []
    for payer, currency in [("capped", "USD"), ("euro", "EUR")]:
        batch = [
            Transfer(ids[payer], world.account("payee", 1 + number % 3), 1, currency, f"t{number}")
            for number in range(9)
        ]
        world.transfer_batch(*batch)
        sent += batch
    return world, sent


def queued_step(step: Acknowledgement | Credit) -> QueuedFrame:
    return QueuedFrame(0, StepFrame("writer", 1, [step]))


@st.composite
def acknowledgements(draw: st.DrawFn) -> Acknowledgement:
    """Draw an acknowledgement, which may be stale or early, or end inside a range."""
    end_offset = draw(st.integers(1, 7))
    offsets = sorted(draw(st.sets(st.integers(0, end_offset - 1), max_size=2)))
    rejected = tuple((offset, Rejection.TO_ACCOUNT_CLOSED) for offset in offsets)
    return Acknowledgement(draw(PEERS), 0, end_offset, 1, rejected)


@examples(40)
@given(st.lists(acknowledgements(), min_size=2, max_size=8))
def test_ranges_that_are_settled_together_end_as_if_settled_in_turn(
    acks: list[Acknowledgement],
) -> None:
    together, _ = sending_wallet()
    in_turn, _ = sending_wallet()
    expected: list[Event] = []
    for ack in acks:
        expected += in_turn.step(0, ack)
    assert together.decide(0, *map(queued_step, acks)) == expected
    assert state(together) == state(in_turn)
    together.restart(0)
    assert state(together) == state(in_turn)


def test_a_retry_right_behind_its_settlement_is_a_duplicate() -> None:
    world, sent = sending_wallet()
    acks = [queued_step(Acknowledgement(peer, 0, 6, 1)) for peer in (1, 2, 3)]
    second_settlement = world.machines[0].tip.sequence + 2
    *_, last = world.decide(0, *acks, QueuedFrame(1, CommandFrame("proxy", 100, [sent[1]])))
    assert last == TransferDeduplicated(sent[1].from_account_id, "t1", second_settlement)


def test_a_credit_right_behind_a_settlement_gets_the_headroom_that_it_released() -> None:
    world, ids = wallet()
    world.transfer_batch(transfer(ids["full"], world.account("payee", 1), 5))
    credit = Credit("payer", ids["full"], 15, "USD", "t1", 1, 0)
    events = world.step(0, Acknowledgement(1, 0, 1, 1), credit)
    assert [type(event) for event in events] == [OutboxSettled, CreditApplied]
    world.restart(0)
    assert world.columns(ids["full"]) == (AMOUNT_MINOR_MAX, 0, 0)


def test_a_debit_that_waits_for_a_range_is_rejected_as_soon_as_that_is_settled() -> None:
    world, ids = wallet()
    world.transfer_batch(transfer(ids["open"], world.account("payee", 1), 100))
    assert world.command(transfer(ids["open"], ids["frozen"], 1, "t2")) == []
    world.step(0, Acknowledgement(1, 0, 1, 1))
    _, reason = world.decided(0)[ids["open"], "t2"]
    assert reason is Rejection.INSUFFICIENT_FUNDS
