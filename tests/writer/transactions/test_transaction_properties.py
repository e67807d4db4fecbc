"""Random transactions and holds while messages are lost, duplicated and reordered."""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from contracts.messages.commands import PlaceHold, Transaction, Transfer, VoidHold
from contracts.messages.events import (
    HoldExpired,
    HoldPlaced,
    HoldVoided,
    SharePosted,
    TransactionCompleted,
    TransferDeduplicated,
)
from contracts.postings import transaction_entries
from contracts.rejections import Rejection
from simulation.checks.states import state_of
from tests.support.strategies import examples
from tests.writer.snapshots import frozen, replayed, restored
from tests.writer.transactions.market import Market
from tests.writer.transactions.requests import NAMES, Request, random_request
from tests.writer.world import shake

seeds = st.integers(0, 2**32)


@dataclass
class NaiveLedger:
    """The rules for one request at a time, without partitions."""

    posted: dict[str, int]
    holds: dict[tuple[str, str], int] = field(default_factory=dict)
    placements: dict[tuple[str, str], PlaceHold] = field(default_factory=dict)
    used: set[tuple[str, str]] = field(default_factory=set)

    def held(self, account_id: str) -> int:
        return sum(amount for (holder, _), amount in self.holds.items() if holder == account_id)

    def apply(self, request: Request) -> None:
        if isinstance(request, VoidHold):
            self.holds.pop((request.account_id, request.hold_id), None)
        elif isinstance(request, PlaceHold):
            key = request.account_id, request.hold_id
            available = self.posted[key[0]] - self.held(key[0])
            if key not in self.placements and request.amount_minor <= available:
                self.holds[key] = request.amount_minor
            self.placements.setdefault(key, request)
        else:
            self._pay(request)

    def _pay(self, request: Transaction | Transfer) -> None:
        transfers = request.transfers if isinstance(request, Transaction) else (request,)
        keys = {(each.from_account_id, request.transaction_id) for each in transfers}
        if (request.from_account_id, request.transaction_id) in self.used:
            return
        is_conflict = bool(keys & self.used)
        self.used |= keys
        changes = Counter[str]()
        for each in transfers:
            changes[each.from_account_id] -= each.amount_minor
            changes[each.to_account_id] += each.amount_minor
        if is_conflict or changes.keys() - self.posted.keys():
            return
        funds = {each: self.posted[each] - self.held(each) for each in changes}
        hold = request.from_account_id, getattr(request, "hold_id", "")
        if hold[1]:
            if hold not in self.holds:
                return
            funds[hold[0]] = self.holds[hold]
        if all(funds[each] + change >= 0 for each, change in changes.items()):
            self.holds.pop(hold, None)
            for account_id, change in changes.items():
                self.posted[account_id] += change


@examples(40)
@given(seeds, st.sampled_from([1, 2, 4]))
def test_requests_in_turn_have_the_same_effect_in_any_number_of_partitions(
    seed: int, partition_count: int
) -> None:
    rng, market = Random(seed), Market(partition_count)
    ledger = NaiveLedger({market.ids[name]: market.posted(name)[0] for name in NAMES})
    for _ in range(20):
        request = random_request(market, rng, f"t{rng.randrange(30)}", expires=False)
        market.command(request)
        if not isinstance(request, Transfer):  # its commit protocol may time out
            shake(market, rng, 4)
        market.settle()
        ledger.apply(request)
        for account_id, posted in ledger.posted.items():
            assert market.columns(account_id) == (posted, ledger.held(account_id), 0)


def busy_market(seed: int, request_count: int = 25) -> tuple[Market, list[Request]]:
    """Return a wallet with overlapping requests in flight, and all that were sent."""
    rng, market, requests = Random(seed), Market(4), []
    for number in range(request_count):
        requests.append(random_request(market, rng, f"t{number}", expires=True))
        market.command(requests[-1])
        market.command(rng.choice(requests))
        shake(market, rng, 3)
    return market, requests


@examples(40)
@given(seeds)
def test_overlapping_requests_all_end_and_each_is_made_whole_or_not_at_all(seed: int) -> None:
    market, requests = busy_market(seed)
    market.settle()
    expected = Counter({market.ids[name]: 100 for name in ("ann", "bob", "cat", "dan")})
    entries = Counter[str]()
    for request in requests:
        if isinstance(request, Transaction | Transfer) and market.run(request) is None:
            transfers = request.transfers if isinstance(request, Transaction) else (request,)
            for each in transfers:
                expected[each.from_account_id] -= each.amount_minor
                expected[each.to_account_id] += each.amount_minor
                entries[request.transaction_id] += 2 * isinstance(request, Transaction)
    market.pass_time(10_000)
    market.check_settled()
    assert market.posted(" ".join(NAMES)) == [expected[market.ids[name]] for name in NAMES]
    events = [event for partition in range(4) for event in market.events(partition)]
    posts = [each for each in events if isinstance(each, SharePosted | TransactionCompleted)]
    found = Counter(entry.transaction_id for each in posts for entry in transaction_entries(each))
    assert found == +entries
    ends = [(each.from_account_id, each.capture.hold_id) for each in posts if each.capture]
    ends += [(e.account_id, e.hold_id) for e in events if isinstance(e, HoldVoided | HoldExpired)]
    placed = [(each.account_id, each.hold_id) for each in events if isinstance(each, HoldPlaced)]
    assert sorted(ends) == sorted(placed) == sorted({*placed})


@examples(30)
@given(seeds)
def test_no_payment_is_rejected_because_of_a_transaction_that_fails(seed: int) -> None:
    """Everyone can afford its small payments, but the doomed transactions reserve it all."""
    rng, market = Random(seed), Market(4)
    affordable: list[Request] = []
    for number in range(8):
        first, second, third = rng.sample(["ann", "bob", "cat", "dan"], 3)
        doomed = f"{first} bank {rng.choice([60, 90])}, {second} nobody {rng.choice([60, 90])}"
        market.command(market.transaction(doomed, f"doomed{number}"))
        choices: list[Request] = [
            market.transaction(f"{first} bank 12, {third} bank 12", f"t{number}"),
            market.transfer(f"{first} bank 12", f"t{number}"),
            market.hold(12, f"h{number}", name=first),
        ]
        affordable.append(rng.choice(choices))
        market.command(affordable[-1])
        shake(market, rng, 3)
    market.settle()
    assert [*map(market.run, affordable)] == [None] * len(affordable)


@examples(30)
@given(seeds)
def test_transactions_that_want_the_same_funds_in_a_cycle_end_without_a_timeout(seed: int) -> None:
    rng, market = Random(seed), Market(4)
    ring = rng.sample(["ann", "bob", "cat", "dan"], 4)
    commands = [
        market.transaction(f"{ring[at]} bank 100, {ring[at - 1]} bank 100", f"t{at}")
        for at in range(4)
    ]
    for command in commands:
        market.command(command)
    while market.bag:
        sent = market.bag.pop(rng.randrange(len(market.bag)))
        market.step(sent.partition, sent.message)
    assert market.is_settled()
    assert all(isinstance(market.last_event(each), TransferDeduplicated) for each in commands)
    outcomes = [*map(market.run, commands)]
    assert outcomes.count(None) == 2, "a loser never takes another transaction down with it"
    assert {each[0] for each in outcomes if isinstance(each, tuple)} == {
        Rejection.INSUFFICIENT_FUNDS
    }


@examples(20)
@given(seeds)
def test_a_snapshot_with_transactions_and_holds_equals_a_replay(seed: int) -> None:
    market, _ = busy_market(seed)
    for partition in range(4):
        chunks, again = list(frozen(market, partition)), replayed(market, partition)
        machine = restored(chunks, partition, market.slots)
        assert state_of(machine) == state_of(again) == state_of(market.machines[partition])
        assert list(frozen(market, partition)) == chunks


@examples(20)
@given(seeds, st.integers(0, 24))
def test_a_stale_leader_survives_what_was_sent_to_later_leaders(seed: int, seen_count: int) -> None:
    """It learns that it is stale only from its next append, so no assertion may fail before."""
    current, _ = busy_market(seed)
    current.settle()
    stale, _ = busy_market(seed, seen_count)
    for sent in Random(seed).choices(current.delivered, k=len(current.delivered)):
        stale.step(sent.partition, sent.message)
    for machine in stale.machines.values():
        machine.rules.check()
