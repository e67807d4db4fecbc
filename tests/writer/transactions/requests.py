"""Requests for a `Market`: payments with terms, locks, and random ones."""

from collections import Counter
from random import Random

from msgspec.structs import astuple, replace

from contracts.coordination import Coordination, Step
from contracts.exemptions import exempt_part_minor, received_minor
from contracts.messages.commands import (
    CountedForce,
    CountedRefund,
    ForcedRefund,
    PlaceHold,
    Refund,
    Transaction,
    Transfer,
    UpTo,
    VoidHold,
)
from tests.writer.transactions.market import Market

PAID = {("bob", "ann"): 25, ("cat", "ann"): 3, ("dan", "bank"): 1}
"""By a refund's payer and payee, what the payment "order" paid the other way."""


def refund(market: Market, text: str, transaction_id: str = "r", of: str = "order") -> Transaction:
    """Return a refund with the amounts that a proxy would cite."""
    paid = tuple(PAID.get((part.split()[0], part.split()[1]), 0) for part in text.split(","))
    terms = Refund(market.ids["ann"], of, paid)
    return replace(market.transaction(text, transaction_id), terms=terms)


def cited(command: Transaction, original: Transaction, *, is_counted: bool = True) -> Transaction:
    """Return a transaction as a refund of a completed one, as a proxy sends it."""
    sums = Counter[tuple[str, str]]()
    for each in original.transfers:
        sums[each.from_account_id, each.to_account_id] += each.amount_minor
    pairs = [(each.to_account_id, each.from_account_id) for each in command.transfers]
    head = original.from_account_id, original.transaction_id, tuple(sums[each] for each in pairs)
    if not is_counted:
        return replace(command, terms=Refund(*head))
    exempt = tuple(exempt_part_minor(sums, each) for each in pairs)
    received = tuple(received_minor(sums, each.to_account_id) for each in command.transfers)
    return replace(command, terms=CountedRefund(*head, (), exempt, received))


def chargeback(command: Transaction) -> Transaction:
    """Return a refund with `force`."""
    assert isinstance(command.terms, Refund)
    return replace(command, terms=ForcedRefund(*astuple(command.terms)[:3]))


def forced(market: Market, text: str, transaction_id: str = "forced") -> Transaction:
    return replace(market.transaction(text, transaction_id), terms=CountedForce())


def up_to(market: Market, text: str, transaction_id: str = "payout") -> Transaction:
    return replace(market.transaction(text, transaction_id), terms=UpTo(int(text.split()[2])))


NAMES = ["ann", "bob", "cat", "dan", "amy"]
PROTOCOLS = [protocol for protocol in Coordination if protocol]

Request = Transaction | Transfer | PlaceHold | VoidHold


def random_request(market: Market, rng: Random, transaction_id: str, *, expires: bool) -> Request:
    def random_transfer() -> str:
        payer, payee = rng.sample(NAMES, 2)
        return f"{payer} {'nobody' if rng.random() < 0.1 else payee} {rng.choice([1, 20, 60])}"

    kind, hold_id = rng.random(), rng.choice("gh")
    holder = rng.choice(["ann", "dan"])
    if kind < 0.15:
        expires_at_ms = market.now_ms + rng.choice([500, 9_000]) if expires else 0
        return market.hold(rng.choice([20, 60]), hold_id, expires_at_ms, name=holder)
    if kind < 0.2:
        return market.void(hold_id, name=holder)
    if kind < 0.35:
        return market.transfer(random_transfer(), transaction_id, rng.choice(PROTOCOLS))
    others = [random_transfer() for _ in range(rng.randint(1, 4))]
    if kind < 0.55:
        capture = ", ".join([f"{holder} bob 15", *others[1:]])
        return market.transaction(capture, transaction_id, hold_id)
    return market.transaction(", ".join(others), transaction_id)


def lock(market: Market, transfer: str, vote: Step) -> None:
    """Start a 2PC transfer whose first vote is `vote`, and deliver only that."""
    market.command(market.transfer(transfer, "2pc", Coordination.TWO_PHASE_COMMIT))
    market.deliver()
    market.deliver(vote)
