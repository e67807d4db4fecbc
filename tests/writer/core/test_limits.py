"""The funds check and the headroom check are exact to the minor unit, however a transfer is sent.

Batches have their own vectorised checks, and each commit protocol has its own steps. All of them
must count holds, and amounts that may still arrive.
"""

from collections.abc import Sequence
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import AccountStatus, Caller, OpenAccount, Transfer
from contracts.messages.events import (
    Event,
    TransferDeduplicated,
    TransferDeferred,
)
from contracts.protocols import PROTOCOLS
from contracts.rejections import Rejection
from tests.support.chained_frames import decode_event_frame
from tests.support.strategies import combinations_of, examples
from tests.support.transfer_batches import queued
from tests.writer.world import Cores, changed, transfer

MAX: Final = AMOUNT_MINOR_MAX
NO_FUNDS: Final = Rejection.INSUFFICIENT_FUNDS
NO_HEADROOM: Final = Rejection.BALANCE_LIMIT_EXCEEDED

Route = str | Coordination
every_route = pytest.mark.parametrize(
    "route", ["single", "batch", *PROTOCOLS], ids=lambda route: getattr(route, "name", route)
)


class Ledger:
    """Two partitions. The accounts under test are in partition 0."""

    def __init__(self) -> None:
        self.world = Cores(2)
        self._count = 0

    def open(
        self, *, limit: int = 0, balance: int = 0, partition: int = 0, currency: str = "USD"
    ) -> str:
        account = self.world.account(self._new_id(), partition)
        self.world.command(OpenAccount(account, currency, limit))
        if balance:
            other = self.open(limit=MAX, partition=partition)
            payer, payee = (other, account) if balance > 0 else (account, other)
            assert self.send("single", payer, payee, abs(balance)) == [None]
        return account

    def counterparty(self, route: Route) -> str:
        """Open an account that can pay and receive any amount by this route."""
        return self.open(limit=MAX, partition=int(isinstance(route, Coordination)))

    def hold(self, account: str, amount: int) -> None:
        """Leave a hold on the account."""
        self._stall(account, self.open(partition=1), amount, Step.TRY_DEBIT)

    def reserve(self, account: str, amount: int) -> None:
        """Leave the account waiting for an amount."""
        self._stall(self.open(limit=MAX, partition=1), account, amount, Step.TRY_CREDIT)

    def send(self, route: Route, payer: str, payee: str, *amounts: int) -> list[Rejection | None]:
        """Return the outcome of a transfer of each amount; NO_FUNDS if it waits for a hold."""
        return self.send_all(route, [(payer, payee, amount) for amount in amounts])

    def send_all(
        self, route: Route, payments: Sequence[tuple[str, str, int]]
    ) -> list[Rejection | None]:
        transfers = [transfer(*payment, self._new_id()) for payment in payments]
        if route != "batch":
            protocol = route if isinstance(route, Coordination) else Coordination.CHOREOGRAPHY
            return [self._finish(replace(each, coordination=protocol)) for each in transfers]
        events = self.world.transfer_batch(*transfers)
        if TransferDeferred() not in events:
            return [*map(_reason, events)]
        waits = events.index(TransferDeferred())
        rest = [at for at, event in enumerate(events) if event == TransferDeferred()][1:]
        reasons = dict(enumerate(map(_reason, events))) | {waits: NO_FUNDS}
        if rest:
            reasons |= zip(rest, self.send_all(route, [payments[at] for at in rest]), strict=True)
        return [*reasons.values()]

    def balance(self, account: str) -> int:
        return self.world.columns(account)[0]

    def _finish(self, command: Transfer) -> Rejection | None:
        self.world.command(command)
        self.world.deliver_all()
        key = command.from_account_id, command.transaction_id
        return self.world.decided().get(key, (0, NO_FUNDS))[1]

    def _stall(self, payer: str, payee: str, amount: int, step: Step) -> None:
        self.world.command(transfer(payer, payee, amount, self._new_id(), Coordination.TCC))
        self.world.deliver()  # to the coordinator
        (event,) = self.world.deliver(step)
        assert _reason(event) is None
        self.world.lose_all()

    def _new_id(self) -> str:
        self._count += 1
        return f"id{self._count}-"


def _reason(event: Event) -> Rejection | None:
    return getattr(event, "reason", None)


@every_route
@pytest.mark.parametrize(
    ("limit", "balance", "held", "available"),
    [(0, 100, 0, 100), (0, 100, 60, 40), (100, 0, 60, 40), (100, -30, 60, 10), (50, 30, 60, 20)],
)
def test_an_account_pays_its_balance_and_overdraft_but_not_held_money(
    route: Route, limit: int, balance: int, held: int, available: int
) -> None:
    ledger = Ledger()
    payer, payee = ledger.open(limit=limit, balance=balance), ledger.counterparty(route)
    if held:
        ledger.hold(payer, held)
    assert ledger.send(route, payer, payee, available + 1) == [NO_FUNDS]
    assert ledger.send(route, payer, payee, available - 1, 2) == [None, NO_FUNDS]
    assert ledger.send(route, payer, payee, 1) == [None]
    assert (ledger.balance(payer), ledger.balance(payee)) == (balance - available, available)


@every_route
@pytest.mark.parametrize(("reserved", "refundable"), [(0, 0), (60, 0), (0, 60), (30, 30)])
def test_an_account_keeps_headroom_for_every_amount_that_may_still_arrive(
    route: Route, reserved: int, refundable: int
) -> None:
    ledger, headroom = Ledger(), 100 - reserved
    payer, payee = ledger.counterparty(route), ledger.open(balance=MAX - 100)
    if reserved:
        ledger.reserve(payee, reserved)
    if refundable:  # it has left the account, and a rejected credit would bring it back
        refunded = transfer(payee, ledger.open(partition=1), refundable)
        ledger.world.command(replace(refunded, coordination=Coordination.ORCHESTRATION))
        ledger.world.deliver()  # to the coordinator
        ledger.world.deliver(Step.DEBIT)
        ledger.world.lose_all()
    assert ledger.send(route, payer, payee, headroom + 1) == [NO_HEADROOM]
    assert ledger.send(route, payer, payee, headroom - 1, 2) == [None, NO_HEADROOM]
    assert ledger.send(route, payer, payee, 1) == [None]
    assert (ledger.balance(payer), ledger.balance(payee)) == (
        -headroom,
        MAX - reserved - refundable,
    )


@every_route
@pytest.mark.parametrize(
    ("status", "as_payer", "as_payee"),
    [
        (AccountStatus.OPEN, None, None),
        (AccountStatus.FROZEN, Rejection.FROM_ACCOUNT_NOT_OPEN, None),
        (AccountStatus.CLOSED, Rejection.FROM_ACCOUNT_NOT_OPEN, Rejection.TO_ACCOUNT_CLOSED),
    ],
)
def test_a_frozen_account_only_receives_and_a_closed_one_does_nothing(
    route: Route, status: AccountStatus, as_payer: Rejection | None, as_payee: Rejection | None
) -> None:
    ledger = Ledger()
    account, other = ledger.open(limit=100), ledger.counterparty(route)
    ledger.world.command(changed(ledger.world, account, status))
    assert ledger.send(route, account, other, 1) == [as_payer]
    assert ledger.send(route, other, account, 1) == [as_payee]


@every_route
@pytest.mark.parametrize("is_changed", [False, True])
def test_accounts_of_another_currency_neither_pay_nor_receive(
    route: Route, *, is_changed: bool
) -> None:
    ledger = Ledger()
    euros, more_euros = (ledger.open(limit=100, currency="EUR") for _ in range(2))
    dollars = ledger.counterparty(route)
    if is_changed:
        ledger.world.command(changed(ledger.world, euros, AccountStatus.OPEN, limit=200))
    payments = [(euros, dollars, 1), (dollars, euros, 1), (euros, more_euros, 1)]
    for payment in payments:
        assert ledger.send(route, *payment) == [Rejection.CURRENCY_MISMATCH]


@pytest.mark.parametrize("count", [4, 8, 32])
def test_a_batch_whose_total_wraps_around_to_zero_still_needs_funds(count: int) -> None:
    ledger = Ledger()
    amounts = [2**64 // count] * count
    assert ledger.send("batch", ledger.open(), ledger.open(), *amounts) == [NO_FUNDS] * count


def test_holds_and_reservations_of_one_account_add_up_to_the_largest_amount_at_most() -> None:
    """Funds and headroom alone would allow nearly twice as much."""
    ledger, route = Ledger(), Coordination.TCC
    rich, poor = ledger.open(limit=MAX, balance=MAX), ledger.open(limit=MAX, balance=-MAX)
    ledger.hold(rich, MAX - 10)
    ledger.reserve(poor, MAX - 10)
    assert ledger.send(route, rich, ledger.counterparty(route), 11, 10) == [NO_HEADROOM, None]
    assert ledger.send(route, ledger.counterparty(route), poor, 11, 10) == [NO_HEADROOM, None]


def test_a_batch_neither_debits_nor_reveals_the_transfers_of_another_owner() -> None:
    world, ann = Cores(1), Caller("ann", may_debit_any=False)
    world.command(OpenAccount("alice", "USD", 100, ann.name), OpenAccount("bob", "USD", 0))
    paid = replace(transfer("alice", "bob", 10, "paid"), caller=ann)
    world.transfer_batch(paid)
    by_ben = replace(paid, caller=Caller("ben", may_debit_any=False))
    machine, batch = world.machines[0], queued([by_ben, replace(by_ben, transaction_id="new")], 9)
    decision = machine.decide_batch(batch, machine.batch(batch, world.now_ms), {})
    if decision is not None:  # otherwise its transfers are decided one by one
        assert decision.data is not None
        reasons = map(_reason, decode_event_frame(decision.data).events)
        assert [*reasons] == [Rejection.ACCOUNT_NOT_OWNED] * 2
    assert world.columns("alice") == (-10, 0, 0)


@pytest.mark.parametrize("first_route", ["single", "batch"])
@pytest.mark.parametrize("retry_route", ["single", "batch"])
def test_a_retry_finds_its_first_outcome_after_billions_of_events(
    first_route: str, retry_route: str
) -> None:
    world, sequence = Cores(1), 5 * 2**32 + 7
    world.command(OpenAccount("alice", "USD", 100), OpenAccount("bob", "USD", 0))
    world.machines[0].tip = replace(world.machines[0].tip, sequence=sequence - 1)
    paid = transfer("alice", "bob", 10)
    first, retry = (
        world.transfer_batch if route == "batch" else world.command
        for route in (first_route, retry_route)
    )
    first(paid)
    assert retry(paid) == [TransferDeduplicated("alice", paid.transaction_id, sequence)]


SMALL: Final = range(1, 21)


@pytest.mark.parametrize("route", ["single", "batch"])
@given(
    st.lists(
        combinations_of(lambda *each: each, (0, 30), (40, MAX - 40), SMALL, SMALL),
        min_size=3,
        max_size=3,
    ),
    st.lists(combinations_of(lambda *each: each, range(3), (1, 2), SMALL), min_size=1, max_size=8),
)
@examples(50)
def test_a_transfer_succeeds_exactly_if_funds_and_headroom_allow_it(
    route: str, states: list[tuple[int, int, int, int]], drawn: list[tuple[int, int, int]]
) -> None:
    """Every account has a hold and a reservation, and is close to one of its limits."""
    ledger = Ledger()
    balance, lowest, highest = dict[str, int](), dict[str, int](), dict[str, int]()
    for limit, posted, held, reserved in states:
        account = ledger.open(limit=limit, balance=posted)
        ledger.hold(account, held)
        ledger.reserve(account, reserved)
        balance[account], lowest[account], highest[account] = posted, held - limit, MAX - reserved
    ids = [*balance]
    payments = [(ids[at], ids[(at + offset) % 3], amount) for at, offset, amount in drawn]
    expected: list[Rejection | None] = []
    for payer, payee, amount in payments:
        if balance[payer] - amount < lowest[payer]:
            expected.append(NO_FUNDS)
        elif balance[payee] + amount > highest[payee]:
            expected.append(NO_HEADROOM)
        else:
            expected.append(None)
            balance[payer] -= amount
            balance[payee] += amount
    assert ledger.send_all(route, payments) == expected
    assert {account: ledger.balance(account) for account in ids} == balance
