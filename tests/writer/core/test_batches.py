"""A batch has the same outcomes as its transfers decided one by one."""

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.chain import Chained
from contracts.coordination import Coordination, Step
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.batches import accounts_of, columns_of
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    ChangeAccount,
    Command,
    OpenAccount,
    Transfer,
)
from contracts.messages.events import Event
from contracts.messages.frames import (
    DECIDED_BATCH,
    CommandFrame,
    DecidedBatch,
    EventFrame,
    decode_events,
)
from contracts.slot_map import SlotMap
from infra.storage.sorted_runs import by_fingerprint
from simulation.checks.states import replay, state_of
from tests.support.chained_frames import decode_event_frame
from tests.support.strategies import combinations_of, examples
from tests.support.transfer_batches import batch_frame_of, outcomes_of, queued
from tests.writer.stories import outcome
from tests.writer.world import Cores, opened, transfer
from writer.core import batches
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES
from writer.core.machine import Decision, Machine, QueuedBatch, QueuedFrame

KEY = b"k" * FINGERPRINT_KEY_BYTES
SLOTS = SlotMap(1)
IDS = ("a", "b", "c", "d", "e", "f")
OWNERS = ("ann", "ben", "")
LIMITS = (AMOUNT_MINOR_MAX,) * 4 + (10, 0)
OPENINGS = st.tuples(
    *(
        combinations_of(OpenAccount, (each,), ("USD",) * 9 + ("EUR",), LIMITS, OWNERS)
        for each in IDS
    )
)
FUNDING = (
    Transfer("a", "b", AMOUNT_MINOR_MAX - 5, "USD", "t0"),
    Transfer("c", "d", 8, "USD", "t0"),
)
CHANGES = combinations_of(
    lambda index, *settings: ChangeAccount(IDS[index], 2 + index, *settings),
    range(len(IDS)),
    OWNERS,
    LIMITS,
    tuple(AccountStatus),
)
TRANSFERS = combinations_of(
    Transfer,
    (*IDS * 5, "unknown"),
    (*IDS * 5, "unknown"),
    (*range(1, 12), 2**53, 2**59) * 5 + (AMOUNT_MINOR_MAX - 1, AMOUNT_MINOR_MAX),
    ("USD",),
    tuple(f"t{number}" for number in range(40)),
    (Coordination.CHOREOGRAPHY,),
    ("", "", "", "rent"),
)
CALLERS = st.sampled_from(
    [None, None, Caller("bank", may_debit_any=True), Caller("ann", may_debit_any=False)]
)


@dataclass
class Writer:
    """A machine with its journal and its flushed idempotency records."""

    machine: Machine = field(
        default_factory=lambda: Machine(0, SLOTS),
    )
    journal: list[bytes] = field(default_factory=list)
    files: dict[bytes, bytes] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._events(self.machine.open_epoch("writer", KEY, 1_000))

    def decide(self, commands: Sequence[Command], number: int) -> list[Event]:
        commit_group = [QueuedFrame(number, CommandFrame("proxy", number, [*commands]))]
        stored = {name: self.files.get(name, b"") for name in self.machine.keys(commit_group)}
        return self._events(self.machine.decide(commit_group, number, stored))

    def decide_batch(self, transfers: Sequence[Transfer], number: int) -> list[Event]:
        batched = queued(transfers, number)
        batch = self.machine.batch(batched, number)
        names = batch.records["key"].tolist()
        found = {name: self.files[name] for name in names if name in self.files}
        decision = self.machine.decide_batch(batched, batch, found)
        return self.decide(transfers, number) if decision is None else self._events(decision)

    def write_file(self) -> None:
        self.files |= by_fingerprint(self.machine.rules.outcomes.begin_flush())
        self.machine.rules.outcomes.finish_flush()

    def _events(self, decision: Decision | None) -> list[Event]:
        assert decision is not None
        assert decision.data is not None
        self.journal.append(decision.data)
        return decode_event_frame(decision.data).events


def check_alike(one: Machine, other: Machine) -> None:
    assert state_of(one.rules) == state_of(other.rules)
    assert one.position == other.position
    assert (one.tip.sequence, one.tip.at_ms) == (other.tip.sequence, other.tip.at_ms)


@given(
    OPENINGS,
    st.lists(
        st.one_of(
            st.tuples(CALLERS, st.lists(TRANSFERS, max_size=16)),
            CHANGES,
            st.none(),
        ),
        max_size=6,
    ),
)
@examples(300)
def test_a_batch_has_the_same_outcomes_as_its_transfers_in_order(
    openings: Sequence[OpenAccount],
    steps: list[tuple[Caller | None, list[Transfer]] | ChangeAccount | None],
) -> None:
    """Also after account changes, and when older idempotency records have been flushed.

    An empty batch stands for a retry of the previous one, possibly by another caller.
    """
    quick, plain, transfers = Writer(), Writer(), list(FUNDING)
    for writer in (quick, plain):
        writer.decide([*openings, *FUNDING], 1_001)
    for number, step in enumerate(steps):
        at = 2_000 + 100 * number
        if step is None:
            quick.write_file()
            plain.write_file()
        elif isinstance(step, ChangeAccount):
            assert quick.decide([step], at) == plain.decide([step], at)
        else:
            caller, drawn = step
            transfers = [replace(each, caller=caller) for each in drawn or transfers]
            events = quick.decide_batch(transfers, at)
            assert events == plain.decide(transfers, at)
            every = [event for data in plain.journal for event in decode_event_frame(data).events]
            decided, may_debit = (
                decode_events(quick.journal[-1]),
                quick.machine.partition.layer.owners.may_debit,
            )
            if caller is None or all(may_debit(caller, each.from_account_id) for each in transfers):
                assert isinstance(decided, DecidedBatch)
                assert decided.outcomes == outcomes_of(decided.transfers, events, every)
            else:
                assert isinstance(decided, EventFrame), "forbidden content is not stored"
        check_alike(quick.machine, plain.machine)
        quick.machine.rules.check()
    replayed = Machine(0, SLOTS)
    for data in quick.journal:
        assert isinstance(replay(replayed, data), Chained)
    check_alike(replayed, quick.machine)
    assert replayed.tip == quick.machine.tip
    quick.write_file()
    plain.write_file()
    assert quick.files == plain.files == by_fingerprint(replayed.rules.outcomes.begin_flush())


def check_batch(writer: Writer, table: str) -> None:
    """Decide a batch with one transfer per line. Each line ends with the expected outcome."""
    lines = [line.split() for line in table.strip().splitlines()]
    transfers = [
        Transfer(payer, payee, int(amount), "USD", transaction_id)
        for transaction_id, payer, payee, amount, _ in lines
    ]
    events = writer.decide_batch(transfers, 3)
    assert [outcome(event) for event in events] == [line[-1] for line in lines]


def test_each_transfer_of_a_batch_has_its_own_outcome() -> None:
    writer = Writer()
    limits = {"rich": 1_000, "poor": 0, "shop": 0}
    writer.decide([OpenAccount(name, "USD", limit) for name, limit in limits.items()], 1)
    writer.decide([Transfer("rich", "shop", 1, "USD", "old")], 2)
    check_batch(
        writer,
        """
        new   rich shop 100  accepted
        old   rich shop   1  repeated@5
        old   rich shop   2  idempotency_conflict
        early poor shop  50  insufficient_funds
        gift  rich poor  60  accepted
        early poor shop  50  repeated@9
        late  poor shop  50  accepted
        more  poor shop  50  insufficient_funds
        self  rich rich   1  same_account
        none  rich else   1  to_account_not_found
        none  else rich   1  from_account_not_found
        last  rich shop   5  accepted
        """,
    )


def test_a_batch_respects_a_changed_overdraft_limit() -> None:
    writer = Writer()
    writer.decide([OpenAccount("a", "USD", 1_000), OpenAccount("b", "USD", 0)], 1)
    writer.decide([ChangeAccount("a", 2, None, 10, None)], 2)
    check_batch(
        writer,
        """
        t1 a b 8 accepted
        t2 a b 8 insufficient_funds
        """,
    )


def test_amounts_whose_sum_overflows_64_bits_still_need_funds() -> None:
    writer = Writer()
    writer.decide([OpenAccount("a", "USD", AMOUNT_MINOR_MAX), OpenAccount("b", "USD", 0)], 1)
    check_batch(
        writer,
        f"""
        t1 a b {AMOUNT_MINOR_MAX} accepted
        t2 a b {AMOUNT_MINOR_MAX} insufficient_funds
        """,
    )


def decided_batch(world: Cores, *transfers: Transfer) -> list[str] | None:
    """Return the outcomes of a batch in partition 0, or None if it must be decided in parts."""
    machine, batched = world.machines[0], queued(transfers)
    decision = machine.decide_batch(batched, machine.batch(batched, world.now_ms), {})
    if decision is None:
        return None
    assert decision.data is not None
    return [outcome(event) for event in decode_event_frame(decision.data).events]


def test_an_unfinished_transfer_has_consumed_its_idempotency_key() -> None:
    world = Cores(2)
    ids = opened(world, payer=0, payee=0, other=1)
    world.command(transfer(ids["payer"], ids["other"], 1, "t1"))
    transfers = [transfer(ids["payer"], ids["payee"], 1, name) for name in ("t1", "t2")]
    assert [*map(outcome, world.transfer_batch(*transfers))] == ["deferred", "accepted"]
    world.deliver_all()
    assert decided_batch(world, transfers[0]) == ["idempotency_conflict"]


def test_a_batch_is_decided_whole_if_its_payers_are_local_and_no_account_is_locked() -> None:
    world = Cores(2)
    ids = opened(world, payer=0, payee=0, locked=0, other=1)
    world.command(transfer(ids["locked"], ids["other"], 1, protocol=Coordination.TWO_PHASE_COMMIT))
    world.deliver()
    world.deliver(Step.PREPARE_DEBIT)
    payer, payee, unknown = ids["payer"], ids["payee"], world.account("unknown", 0)
    for stranger in (transfer(payer, ids["locked"], 1, "t2"), transfer(ids["other"], payee, 1)):
        assert decided_batch(world, transfer(payer, payee, 1, "t1"), stranger) is None
    transfers = transfer(payer, payee, 1, "t1"), transfer(payer, unknown, 1, "t2")
    assert decided_batch(world, *transfers) == ["accepted", "to_account_not_found"]


def test_a_batch_that_lists_an_account_twice_is_decided_in_parts() -> None:
    """Otherwise one of the two sums would get lost."""
    writer = Writer()
    writer.decide([OpenAccount("a", "USD", 10), OpenAccount("b", "USD", 0)], 1)
    frame = batch_frame_of([Transfer("a", "b", 1, "USD", "t1"), Transfer("c", "b", 1, "USD", "t2")])
    frame = replace(frame, account_ids="a b a")
    batched = QueuedBatch(1, frame, columns_of(frame))
    assert writer.machine.decide_batch(batched, writer.machine.batch(batched, 1), {}) is None


def test_a_batch_resolves_accounts_that_are_not_indexed_yet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A writer indexes millions of accounts incrementally, and readers trust its numbers."""
    monkeypatch.setattr(batches, "_INDEXED_PER_BATCH", 1)
    writer = Writer()
    writer.decide([OpenAccount(name, "USD", 10) for name in ("a", "b", "c")], 1)
    check_batch(
        writer,
        """
        t1 c b 8 accepted
        t2 b a 8 accepted
        """,
    )
    decided = DECIDED_BATCH.decode(writer.journal[-1])
    numbers = np.frombuffer(decided.outcomes.accounts, "<i4").tolist()
    assert dict(zip(accounts_of(decided.transfers).tolist(), numbers, strict=True)) == {
        b"c": 2,
        b"b": 1,
        b"a": 0,
    }


def test_an_account_id_with_invalid_characters_does_not_break_batches() -> None:
    """An attacker with a proxy's password can open one."""
    writer = Writer()
    writer.decide([OpenAccount(name, "USD", 10) for name in ("é", "a", "ö", "b")], 1)
    check_batch(writer, "t1 a b 8 accepted")


def test_an_account_id_ending_in_nul_does_not_receive_another_accounts_money() -> None:
    writer = Writer()
    writer.decide([OpenAccount(name, "USD", 10) for name in ("a", "b", "a\0", "b\0")], 1)
    check_batch(writer, "t1 a b 8 accepted")
    assert writer.machine.partition.accounts.posted_minor.tolist() == [-8, 8, 0, 0]
