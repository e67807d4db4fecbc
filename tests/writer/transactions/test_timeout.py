"""No caller can keep a transaction unfinished, and only a wait for other payments aborts one."""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Step
from contracts.limits import DESTINATION_TRANSFERS_MAX, RESEND_AFTER_MS, TICK_MS, WAIT_MS_DEFAULT
from contracts.messages.commands import Caller, OpenAccount, Transaction
from contracts.messages.events import (
    Event,
    TransactionBegun,
    TransactionCompleted,
    TransactionFinished,
    TransactionRejected,
    TransferCompleted,
)
from contracts.messages.steps import ShareResponse
from contracts.partitions import COORDINATOR
from contracts.rejections import Rejection
from tests.support.strategies import examples
from tests.writer.transactions.market import ANN, BOB, Market, Outcome, outcome_of
from tests.writer.transactions.requests import chargeback, cited, forced, lock
from writer.core.rules import Outgoing

PLATFORM: Final = Caller("platform", may_debit_any=True)
TIMED_OUT: Final = Rejection.COORDINATION_TIMED_OUT
TIMEOUT_MS: Final = 10_000
HOP_MS: Final = 50
FRAME_STEPS: Final = 100
BANK: Final = 3
"""The partition of `bank` and `dan`. While it is down, payments to them stay unfinished."""


@dataclass
class Wallet(Market):
    """A market in which time passes. Messages take a hop, and proxies resend commands."""

    begun_ms: dict[str, int] = field(default_factory=dict)
    ended_ms: dict[str, int] = field(default_factory=dict)
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    """These three are by transaction id."""
    lags_ms: dict[int, int] = field(default_factory=dict)
    """By partition, how long a message stays in its queue."""
    _unbegun: dict[str, Transaction] = field(default_factory=dict)
    _queues: dict[int, deque[tuple[int, Outgoing]]] = field(default_factory=dict)

    def send(self, *commands: Transaction) -> None:
        for command in commands:
            self._unbegun[command.transaction_id] = command
            self._note(self.command(command))

    def wait(self, milliseconds: int, down: Collection[int] = ()) -> None:
        """Let time pass. The partitions that are `down` decide nothing, and keep their queues."""
        for _ in range(milliseconds // HOP_MS):
            for each in self.bag:
                self._queues.setdefault(each.partition, deque()).append((self.now_ms, each))
            self.lose_all()
            self.now_ms += HOP_MS
            for partition in self.machines.keys() - down:
                self._work(partition)
            if self.now_ms % RESEND_AFTER_MS == 0:
                self.send(*self._unbegun.values())

    def life_ms(self, transaction_id: str) -> int:
        return self.ended_ms[transaction_id] - self.begun_ms[transaction_id]

    def _work(self, partition: int) -> None:
        queue = self._queues.get(partition, deque())
        due = []
        while queue and queue[0][0] + self.lags_ms.get(partition, 0) <= self.now_ms:
            _, sent = queue.popleft()
            due.append(sent.message)
        for start in range(0, len(due), FRAME_STEPS):
            self._note(self.step(partition, *due[start : start + FRAME_STEPS]))
        if self.now_ms % TICK_MS == 0:
            self._note(self.tick(partition))

    def _note(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, TransactionBegun):
                self.begun_ms[event.transaction_id] = self.now_ms
                self._unbegun.pop(event.transaction_id, None)
            if isinstance(event, TransactionFinished | TransactionCompleted | TransactionRejected):
                self.ended_ms[event.transaction_id] = self.now_ms
                self.outcomes[event.transaction_id] = outcome_of(event)
                self._unbegun.pop(event.transaction_id, None)


@pytest.fixture
def wallet() -> Wallet:
    return Wallet(4)


def tie_up(wallet: Wallet, name: str, amount: int = 100) -> None:
    """Reserve funds of an account until BANK responds, which then rejects the payment."""
    wallet.send(wallet.transaction(f"{name} bank {amount}, dan dan 1", f"ties up {name}"))


# --- what is aborted ---


@pytest.mark.parametrize(
    ("text", "leg"),
    [
        ("cat amy 10, ann amy 10", 1),
        ("bob amy 10, ann amy 10", 1),
        ("ann amy 10, cat amy 10", 0),
    ],
    ids=["after the driver reserved", "before the driver's turn", "in the driver's partition"],
)
def test_a_transaction_that_waits_for_funds_is_aborted_after_ten_seconds(
    wallet: Wallet, text: str, leg: int
) -> None:
    tie_up(wallet, "ann")
    command = wallet.transaction(text)
    wallet.send(command)
    wallet.wait(12_000, down=[BANK])
    assert wallet.outcomes == {"t": (TIMED_OUT, leg)}
    assert TIMEOUT_MS <= wallet.life_ms("t") <= TIMEOUT_MS + 1_000
    assert [wallet.held("cat"), wallet.held("bob")] == [0, 0]
    wallet.wait(2_000)
    assert wallet.run(command) == (TIMED_OUT, leg), "a retry replays the rejection"
    reordered = replace(command, transfers=command.transfers[::-1])
    assert wallet.run(reordered) == (Rejection.IDEMPOTENCY_CONFLICT, 0)
    assert wallet.posted("ann bob cat amy") == [100, 100, 100, 0]
    wallet.check_settled()


def test_a_transaction_that_gets_its_funds_just_in_time_completes(wallet: Wallet) -> None:
    tie_up(wallet, "ann")
    wallet.send(wallet.transaction("cat amy 10, ann amy 10"))
    wallet.wait(TIMEOUT_MS - 500, down=[BANK])
    wallet.wait(2_000)
    assert wallet.outcomes["t"] is None


def test_the_waits_in_several_partitions_add_up(wallet: Wallet) -> None:
    lock(wallet, "cat nobody 1", Step.PREPARE_DEBIT)
    tie_up(wallet, "ann")
    wallet.send(wallet.transaction("bob amy 10, cat amy 10, ann amy 10"))
    wallet.wait(6_000, down=[BANK, COORDINATOR])
    wallet.wait(6_000, down=[BANK])
    assert wallet.outcomes == {"t": (TIMED_OUT, 2)}


def test_an_aborted_capture_leaves_its_hold_open(wallet: Wallet) -> None:
    wallet.run(wallet.hold(30, name="cat"))
    tie_up(wallet, "ann")
    wallet.send(wallet.transaction("cat amy 30, ann amy 10", hold_id="h"))
    wallet.wait(12_000, down=[BANK])
    assert wallet.outcomes == {"t": (TIMED_OUT, 1)}
    assert wallet.held("cat") == 30
    wallet.wait(2_000)
    assert wallet.run(wallet.transaction("cat amy 30, ann amy 10", "again", "h")) is None


def test_no_debit_queues_behind_one_of_an_aborted_transaction(wallet: Wallet) -> None:
    wallet.command(wallet.transaction("ann nobody 10", "fails"))
    wallet.send(wallet.transaction("cat amy 1, ann amy 100"))
    wallet.deliver_to("ann")
    tie_up(wallet, "ann", 10)
    wallet.wait(2_000, down=[BANK])
    assert wallet.command(wallet.transfer("ann amy 1", "queues")) == [], "t was overtaken"
    wallet.wait(10_000, down=[BANK])
    assert wallet.outcomes["t"] == (TIMED_OUT, 1)
    (event,) = wallet.command(wallet.transfer("ann amy 1", "later"))
    assert isinstance(event, TransferCompleted)


def test_no_refund_queues_behind_an_aborted_one(wallet: Wallet) -> None:
    sale = wallet.transaction("amy cat 1, cat amy 51, amy ann 50", "sale")
    assert wallet.run(sale) is None
    tie_up(wallet, "ann", 150)
    wallet.send(cited(wallet.transaction("cat amy 1, ann amy 50"), sale))
    wallet.wait(11_000, down=[BANK])
    assert wallet.outcomes == {"t": (TIMED_OUT, 1)}
    wallet.command(wallet.transfer("bob ann 50", "funds"))
    wallet.deliver_to("ann", "bob")
    (event,) = wallet.command(cited(wallet.transaction("ann amy 50", "later"), sale))
    assert isinstance(event, TransactionCompleted)


# --- what is not ---


def test_a_request_that_has_not_begun_stays_pending_with_its_id_unused(wallet: Wallet) -> None:
    tie_up(wallet, "ann")
    wallet.send(wallet.transaction("ann bob 10, cat bob 10", "begins"))
    wallet.send(wallet.transaction("ann bob 10, bob cat 10"))
    wallet.wait(30_000, down=[BANK])
    assert wallet.outcomes == {"begins": (TIMED_OUT, 0)}
    assert wallet.partitions()[1].layer.keys.lookup((wallet.ids["ann"], "t")) is None
    wallet.wait(2_000)
    assert wallet.outcomes["t"] is None


@pytest.mark.parametrize("partition", [0, 1, 2], ids=["driver", "payer", "payee"])
@pytest.mark.parametrize("has_waited", [False, True])
def test_a_failover_aborts_nothing(wallet: Wallet, partition: int, *, has_waited: bool) -> None:
    """Nor does it add to a short wait for funds just before and after it."""
    if has_waited:
        tie_up(wallet, "ann")
    wallet.send(wallet.transaction("cat bob 10, ann bob 10"))
    if has_waited:
        wallet.wait(1_500, down=[BANK])
    wallet.wait(30_000, down=[partition] if partition == 2 else [partition, BANK])
    wallet.restart(partition)
    wallet.wait(1_500, down=[BANK])
    wallet.wait(3_000)
    assert wallet.outcomes["t"] is None


@pytest.mark.parametrize("partition", [0, 1, 2], ids=["driver", "payer", "payee"])
def test_a_slow_writer_aborts_nothing(wallet: Wallet, partition: int) -> None:
    wallet.lags_ms[partition] = 15_000
    wallet.send(wallet.transaction("cat bob 10, ann bob 10"))
    wallet.wait(50_000)
    assert wallet.outcomes == {"t": None}


def test_a_chargeback_waits_for_a_refund_in_flight_and_aborts_neither(wallet: Wallet) -> None:
    sale = wallet.transaction("cat ann 50, ann dan 5", "sale")
    wallet.run(sale)
    wallet.send(cited(wallet.transaction("ann cat 50, dan ann 5", "in flight"), sale))
    wallet.send(chargeback(cited(wallet.transaction("ann cat 50", "chargeback"), sale)))
    wallet.wait(30_000, down=[BANK])
    assert wallet.outcomes == {}
    wallet.wait(2_000)
    assert wallet.outcomes == {"in flight": None, "chargeback": (Rejection.REFUND_EXCEEDED, 0)}


def test_a_forced_debit_waits_for_a_lock_without_a_limit(wallet: Wallet) -> None:
    lock(wallet, "ann dan 1", Step.PREPARE_DEBIT)
    wallet.send(forced(wallet, "ann bob 500"))
    wallet.wait(30_000, down=[COORDINATOR])
    assert wallet.outcomes == {}
    wallet.wait(2_000)
    assert wallet.outcomes == {"forced": None}


def test_a_late_report_of_a_wait_does_not_abort_a_transaction_that_has_its_funds(
    wallet: Wallet,
) -> None:
    tie_up(wallet, "ann")
    wallet.send(wallet.transaction("cat bob 10, ann bob 10, bob amy 10"))
    wallet.deliver_to("ann")
    (report,) = [each.message for each in wallet.bag if isinstance(each.message, ShareResponse)]
    wallet.wait(9_000, down=[BANK])
    wallet.wait(2_000, down=[1])  # the time is up, but Ann's funds return before the driver asks
    wallet.wait(1_000, down=[2])
    while "t" not in wallet.outcomes:
        assert wallet.step(0, report) == []
        wallet.wait(HOP_MS)
    assert wallet.outcomes["t"] is None


# --- a hostile caller ---


@dataclass
class Attack:
    """Ann keeps the 1.00 in her account `a` reserved, with refunds that wait for each other.

    Each of 500 waits for the 32 that she repeats, and the last one waits for all 500.
    """

    wallet: Wallet
    _repeated: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        wallet = self.wallet
        for partition, name in enumerate(["a", "b", "c", "missing"]):
            wallet.ids[name] = wallet.account(name, partition)
        for name in "abc":
            wallet.command(OpenAccount(wallet.ids[name], "USD", 0, "ann"))
        self._ring = wallet.transaction("a b 900000, b a 900000, b c 900000, c b 900000", "ring")
        assert wallet.run(self._ring) is None
        self._names = (f"doomed-{number}" for number in count())

    def start(self) -> None:
        self._repeat()
        for _ in range(500):
            self._refund("a b 1, b a 900000, c b 900000, missing c 900000", next(self._names))
        self._refund("a b 100, a b 1, b a 1", "reserves")
        assert self.wallet.held("a") == 100

    def wait(self, milliseconds: int) -> None:
        for _ in range(milliseconds // HOP_MS):
            self.wallet.wait(HOP_MS)
            self._repeat()

    def _repeat(self) -> None:
        self._repeated = [each for each in self._repeated if each not in self.wallet.outcomes]
        while len(self._repeated) < 32:
            self._repeated.append(next(self._names))
            self._refund("c b 900000, missing c 900000", self._repeated[-1])

    def _refund(self, text: str, transaction_id: str) -> None:
        command = self.wallet.transaction(text, transaction_id, caller=ANN)
        self.wallet.send(cited(command, self._ring))


def test_a_seller_cannot_delay_her_chargeback_or_the_refund_of_another(wallet: Wallet) -> None:
    attack = Attack(wallet)
    wallet.ids["shop"] = wallet.account("shop", 0)
    wallet.command(OpenAccount(wallet.ids["shop"], "USD", 0, "bob"))
    order = wallet.transaction("bank a 100, bank shop 100", "order")
    assert wallet.run(order) is None
    attack.start()
    wallet.send(cited(wallet.transaction("a bank 100", "hers", caller=ANN), order))
    attack.wait(1_000)
    wallet.send(
        chargeback(cited(wallet.transaction("a bank 100", "chargeback", caller=PLATFORM), order)),
        cited(wallet.transaction("shop bank 100", "bobs", caller=BOB), order),
    )
    attack.wait(1_000)
    assert wallet.outcomes.keys() >= {"chargeback", "bobs"}
    assert [wallet.outcomes["chargeback"], wallet.outcomes["bobs"]] == [None, None]
    assert wallet.outcomes["hers"] == (Rejection.REFUND_EXCEEDED, 0)


@pytest.mark.parametrize("backlog_count", [5, 50])
def test_a_charge_does_not_wait_for_its_customers_whole_backlog(
    wallet: Wallet, backlog_count: int
) -> None:
    """Each of Ann's transactions begins only when it gets her funds, and then fails."""
    for number in range(backlog_count):
        wallet.send(wallet.transaction("ann nobody 100", f"doomed-{number}", caller=ANN))
    wallet.send(wallet.transaction("ann amy 100", "charge", caller=PLATFORM))
    while "charge" not in wallet.outcomes:
        wallet.wait(HOP_MS)
    assert wallet.outcomes["charge"] is None
    assert len(wallet.begun_ms) <= 3


@pytest.mark.slow
def test_a_customer_cannot_fill_the_quota_of_the_platform_that_charges_her(wallet: Wallet) -> None:
    attack = Attack(wallet)
    wallet.run(wallet.transfer("bank a 100"))
    attack.start()
    charge = wallet.transaction("dan bank 100, a dan 100", caller=PLATFORM)
    charge_count = DESTINATION_TRANSFERS_MAX + 256
    wallet.send(*(replace(charge, transaction_id=f"charge-{at}") for at in range(charge_count)))
    wallet.send(
        wallet.transaction("dan bank 10, cat dan 10", "order", caller=PLATFORM),
        replace(forced(wallet, "dan cat 5"), caller=PLATFORM),
    )
    assert not wallet.begun_ms.keys() & {"order", "forced"}, "the quota is full"
    attack.wait(WAIT_MS_DEFAULT)
    assert wallet.outcomes.keys() >= {"order", "forced", "reserves"}
    assert [wallet.outcomes["order"], wallet.outcomes["forced"]] == [None, None]
    assert wallet.outcomes["reserves"] == (TIMED_OUT, 2)


@examples(3)
@given(st.integers(0, 2**32))
def test_every_transaction_ends_in_time_whatever_it_waits_for(seed: int) -> None:
    """Doomed transactions queue for the same funds, in any order of partitions."""
    rng = Random(seed)
    wallet = Wallet(4, lags_ms={BANK: 200})
    for number in range(80):
        payers = rng.sample(["ann", "bob", "cat"], rng.randint(2, 3))
        legs = [f"{payer} bank {rng.choice((60, 100))}" for payer in payers]
        wallet.send(wallet.transaction(", ".join([*legs, "dan dan 1"]), f"t{number}"))
    begun = [*wallet.begun_ms]
    wallet.wait(WAIT_MS_DEFAULT)
    assert wallet.outcomes.keys() >= set(begun)
    timeouts = {(TIMED_OUT, leg) for leg in range(3)}
    timed_out = [name for name in begun if wallet.outcomes[name] in timeouts]
    assert timed_out
    assert min(map(wallet.life_ms, timed_out)) >= TIMEOUT_MS
    wallet.check_money()
