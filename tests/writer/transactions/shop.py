"""A market in which Ann has sources to draw from."""

from dataclasses import dataclass

from msgspec.structs import replace

from contracts.draws import requested_and_drawn
from contracts.messages.commands import (
    AccountStatus,
    Draw,
    Limits,
    OpenAccount,
    Transaction,
)
from contracts.messages.events import (
    TransactionBegun,
    TransactionCompleted,
    TransactionFinished,
    TransactionRejected,
)
from tests.writer.transactions.market import Market, Outcome, outcome_of
from tests.writer.world import changed

FIRST_EVENTS = TransactionCompleted | TransactionRejected | TransactionBegun


@dataclass
class Shop(Market):
    """Ann also has the sources `a` with 10, `b` with 20, `c` with 0 and `jpy`. `d` is missing.

    She owns only `a`. In four partitions, Cat's comes before hers, and Bob's after it.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        self.ids |= {name: f"{self.ids['ann']}@{name}" for name in ("a", "b", "c", "d", "jpy")}
        self.command(
            OpenAccount(self.ids["a"], "USD", 0, "ann"),
            OpenAccount(self.ids["b"], "USD", 0, "bank"),
            OpenAccount(self.ids["c"], "USD", 0, "bank"),
            OpenAccount(self.ids["jpy"], "JPY", 0),
        )
        self.run(self.transaction("bank a 10, bank b 20", "grants"))

    def draw(self, text: str, sources: str, transaction_id: str = "t") -> Transaction:
        source_ids = tuple(self.ids[name] for name in sources.split())
        terms = Draw(source_ids) if source_ids else None
        return replace(self.transaction(text, transaction_id), terms=terms)

    def limit(self, name: str, limits: Limits, overdraft_minor: int = 0) -> None:
        change = changed(self, self.ids[name], AccountStatus.OPEN, overdraft_minor)
        assert self.run(replace(change, limits=limits)) is None

    def set_status(self, name: str, status: AccountStatus) -> None:
        assert self.change(name, status) is None

    def decision(self, transaction_id: str) -> tuple[Outcome, dict[str, int]]:
        """Return the outcome of Ann's transaction, and what its sources paid if it completed."""
        events = [
            event
            for event in self.events(self.slots.partition_of(self.ids["ann"]))
            if isinstance(event, FIRST_EVENTS | TransactionFinished)
            and event.transaction_id == transaction_id
        ]
        first, outcome = events[0], outcome_of(events[-1])
        assert isinstance(first, FIRST_EVENTS)
        _, drawn = requested_and_drawn(first.transfers, first.terms)
        paid = {each.from_account_id.split("@")[1]: each.amount_minor for each in drawn}
        return outcome, {} if outcome else paid
