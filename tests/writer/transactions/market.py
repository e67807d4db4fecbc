"""The writers' cores with named accounts, and a short notation for transactions and outcomes."""

from dataclasses import dataclass, field

from contracts.coordination import Coordination
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    Command,
    LinkedTransfer,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.events import Event, OutboxSettled, TransferDeduplicated
from contracts.rejections import Rejection
from tests.writer.world import Cores, changed

HOMES = {"ann": 1, "bob": 2, "cat": 0, "dan": 3, "amy": 1, "nobody": 2, "bank": 3}
"""Each account's partition, if there are four. `nobody` is never opened."""
YEN_HOMES = {"yen": 0, "mint": 2}
ANN = Caller("ann", may_debit_any=False)
BOB = Caller("bob", may_debit_any=False)

Outcome = tuple[Rejection, int] | Rejection | None


@dataclass
class Market(Cores):
    """Ann, Bob, Cat and Dan have 100 USD each. Ann also owns `amy` and `yen`, which are empty.

    `bank` (USD) and `mint` (JPY) have the largest overdraft limit.
    """

    ids: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        super().__post_init__()
        spread = Cores(4)
        for name, home in (HOMES | YEN_HOMES).items():
            self.ids[name] = account_id = spread.account(name, home)
            limit_minor = AMOUNT_MINOR_MAX if name in {"bank", "mint"} else 0
            owner = "ann" if name in {"amy", "yen"} else name
            if name != "nobody":
                currency = "JPY" if name in YEN_HOMES else "USD"
                self.command(OpenAccount(account_id, currency, limit_minor, owner))
        for name in ("ann", "bob", "cat", "dan"):
            self.run(self.transfer(f"bank {name} 100", f"fund-{name}"))

    def transaction(
        self, text: str, transaction_id: str = "t", hold_id: str = "", caller: Caller | None = None
    ) -> Transaction:
        """Parse transfers such as "ann bob 10, mint yen 1400 JPY"."""
        transfers = []
        for part in text.split(","):
            payer, payee, amount, currency, *_ = (*part.split(), "USD")
            transfers.append(
                LinkedTransfer(self.ids[payer], self.ids[payee], int(amount), currency)
            )
        return Transaction(transaction_id, tuple(transfers), hold_id, caller)

    def transfer(
        self,
        text: str,
        transaction_id: str = "t",
        protocol: Coordination = Coordination.CHOREOGRAPHY,
    ) -> Transfer:
        payer, payee, amount = text.split()
        ends = self.ids[payer], self.ids[payee]
        return Transfer(*ends, int(amount), "USD", transaction_id, protocol)

    def hold(
        self,
        amount: int,
        hold_id: str = "h",
        expires_at_ms: int = 0,
        caller: Caller | None = None,
        name: str = "ann",
    ) -> PlaceHold:
        return PlaceHold(self.ids[name], hold_id, amount, expires_at_ms, "", caller)

    def void(self, hold_id: str = "h", caller: Caller | None = None, name: str = "ann") -> VoidHold:
        return VoidHold(self.ids[name], hold_id, caller)

    def change(self, name: str, status: AccountStatus, owner: str = "") -> Outcome:
        return self.run(changed(self, self.ids[name], status, 0, owner or name))

    def last_event(self, command: Command) -> Event:
        """Send a command, let everything settle, and return the last event of its partition."""
        self.command(command)
        self.settle()
        return self.events(self.slots.partition_of(command.routing_account_id))[-1]

    def run(self, command: Command) -> Outcome:
        """Like `last_event`, but return its reason and transfer index, or the original's."""
        event = self.last_event(command)
        if isinstance(event, OutboxSettled) and isinstance(command, Transfer):
            return self.decided()[command.from_account_id, command.transaction_id][1]
        if isinstance(event, TransferDeduplicated):
            partition = self.slots.partition_of(command.routing_account_id)
            event = self.events(partition)[event.first_sequence - 1]
        return outcome_of(event)

    def posted(self, names: str) -> list[int]:
        return [self.columns(self.ids[name])[0] for name in names.split()]

    def held(self, name: str = "ann") -> int:
        return self.columns(self.ids[name])[1]

    def deliver_to(self, *names: str) -> list[Event]:
        """Deliver messages for the partitions of some accounts, until there are none."""
        partitions, events = {self.slots.partition_of(self.ids[name]) for name in names}, []
        while found := [each for each in self.bag if each.partition in partitions]:
            self.bag.remove(found[0])
            events += self.step(found[0].partition, found[0].message)
        return events


def outcome_of(event: Event) -> Outcome:
    reason: Rejection | None = getattr(event, "reason", None)
    index: int | None = getattr(event, "transfer_index", None)
    return reason if reason is None or index is None else (reason, index)
