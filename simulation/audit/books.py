"""A naive double-entry model of all accounts and transfers, built from every journal.

It applies one event at a time, in the order in which the events became durable, and raises on
events that must not happen. It shares no code with the writer.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from contracts.coordination import Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.changes import Kind
from contracts.messages.commands import AccountStatus, Caller, ChangeAccount
from contracts.messages.events import AccountOpened
from contracts.rejections import Rejection
from simulation.audit.lifecycles import ENDED, MAY_COME_BACK, MONEY_HAS_LEFT, Effect

Content = tuple[str, str, int, str, str, str]
"""Payer, payee, amount in minor units, currency, transaction id, reference."""


class InvariantError(Exception):
    """An invariant of the wallet was violated."""


def check(holds: object, what: str) -> None:
    """Raise InvariantError with the message `what` unless the condition holds."""
    if not holds:
        raise InvariantError(what)


@dataclass
class Line:
    """The change that one event made to an account's posted balance."""

    sequence: int
    at_ms: int
    transaction_id: str
    counterparty_id: str
    reference: str
    amount_minor: int = 0
    balance_minor: int = 0
    kind: Kind = Kind.TRANSFER


@dataclass(frozen=True)
class AccountSettings:
    """An account's settings, effective from `sequence`."""

    sequence: int
    owner: str
    limit_minor: int
    status: AccountStatus = AccountStatus.OPEN


@dataclass(frozen=True)
class Funds:
    """What an account can pay, from `sequence` on."""

    sequence: int
    available_minor: int
    undecided: tuple["Transfer", ...]
    """Its debits and holds that may still be undone."""


@dataclass
class Account:
    """One account."""

    opened: AccountOpened
    opened_at_ms: int
    history: list[AccountSettings]
    """Every version of the account's settings, starting with those it was opened with."""
    posted_minor: int = 0
    held_minor: int = 0
    incoming_minor: int = 0
    locked_by: IdempotencyKey | None = None
    lines: list[Line] = field(default_factory=list)
    holdings: list[tuple[int, int]] = field(default_factory=list)
    """Pairs of a sequence and the held amount from there on."""
    funds: list[Funds] = field(default_factory=list)
    """Every version of the account's funds."""
    undecided: dict[IdempotencyKey, "Transfer"] = field(default_factory=dict)

    @property
    def account_id(self) -> str:
        """Return the account's id."""
        return self.opened.account_id

    @property
    def settings(self) -> AccountSettings:
        """Return the current settings."""
        return self.history[-1]

    def note_funds(self, sequence: int) -> None:
        """Add the current funds to their history."""
        self.funds.append(Funds(sequence, self.available_minor, (*self.undecided.values(),)))

    def settings_at(self, sequence: int) -> AccountSettings:
        """Return the settings as of a sequence in the account's partition."""
        return next(
            settings for settings in reversed(self.history) if settings.sequence <= sequence
        )

    def posted_at(self, sequence: int) -> int:
        """Return the posted balance as of a sequence in the account's partition."""
        return sum(line.amount_minor for line in self.lines if line.sequence <= sequence)

    def held_at(self, sequence: int) -> int:
        """Return the held amount as of a sequence in the account's partition."""
        return next((held for at, held in reversed(self.holdings) if at <= sequence), 0)

    @property
    def available_minor(self) -> int:
        """Return the largest amount that the account can pay."""
        return self.posted_minor - self.held_minor + self.settings.limit_minor

    @property
    def headroom_minor(self) -> int:
        """Return the largest amount that the account can receive."""
        return AMOUNT_MINOR_MAX - self.posted_minor - self.incoming_minor


@dataclass
class Ending:
    """The final outcome of a transfer."""

    sequence: int
    """The sequence that responses state. For a settled transfer, it is that of the debit."""
    at_ms: int
    reason: Rejection | None
    balance_minor: int
    coordination: Coordination
    decided_sequence: int
    """The sequence of the event that decided the outcome."""
    to_sequence: int = 0
    """The receiver's sequence in the settlement that completed the transfer."""


@dataclass
class AuditedStep:
    """A step that one leg took or rejected."""

    step: Step | None
    partition: int
    sequence: int
    at_ms: int
    reason: Rejection | None


@dataclass
class Transfer:
    """One transfer, with the states of both legs."""

    content: Content
    coordination: Coordination = Coordination.NONE
    payer: str = ""
    payee: str = "absent"
    started_sequence: int = 0
    started_at_ms: int = 0
    held_at_ms: int = 0
    posted_at_ms: int = 0
    """The time at which either leg last changed a posted balance."""
    payee_reason: Rejection | None = None
    """Why the payee's leg rejected its first step."""
    ending: Ending | None = None
    payer_steps: list[AuditedStep] = field(default_factory=list)
    payee_steps: list[AuditedStep] = field(default_factory=list)
    responses: dict[Step, Rejection | None] = field(default_factory=dict)
    """Step responses that the coordinator has recorded."""
    begun_at_ms: int | None = None
    """The time at which the coordinator began."""
    is_timed_out: bool = False

    @property
    def key(self) -> IdempotencyKey:
        """Return the idempotency key: payer and transaction id."""
        return self.content[0], self.content[4]

    @property
    def in_transit_minor(self) -> int:
        """Return the amount in transit; negative if the payee was credited before the debit."""
        left = self.payer in MONEY_HAS_LEFT
        return self.content[2] * (left - (self.payee == "credited"))

    @property
    def is_open(self) -> bool:
        """Return whether either leg is still in progress."""
        payee_open = self.payee not in ENDED and self.payee != "absent"
        return (self.payer != "" and self.payer not in ENDED) or payee_open

    @property
    def legs_disagree(self) -> bool:
        """Return whether the two legs ended with different outcomes."""
        return (self.payer == "paid") != (self.payee == "credited")


class Books:
    """All accounts and transfers between and within partitions."""

    def __init__(self) -> None:
        self.accounts: dict[str, Account] = {}
        self.transfers: dict[IdempotencyKey, Transfer] = {}
        self.posted_minor: defaultdict[str, int] = defaultdict(int)
        self.in_transit_minor: defaultdict[str, int] = defaultdict(int)
        self.outcomes = Counter[str]()

    def move(self, account_id: str, effect: Effect, transfer: Transfer, line: Line) -> None:
        """Change an account's amounts, and keep a line if the posted balance changes."""
        account = self.accounts[account_id]
        amount = transfer.content[2]
        account.posted_minor += effect.posted * amount
        account.held_minor += effect.held * amount
        account.incoming_minor += effect.incoming * amount
        self.posted_minor[account.opened.currency] += effect.posted * amount
        if effect.posted:
            line.amount_minor = effect.posted * amount
            line.balance_minor = account.posted_minor
            if effect.posted > 0 and account_id == transfer.content[0]:
                line.kind = Kind.RETURN
            account.lines.append(line)
        if effect.held:
            account.holdings.append((line.sequence, account.held_minor))
        if account_id == transfer.content[0] and effect.to in MAY_COME_BACK:
            account.undecided[transfer.key] = transfer
        else:
            account.undecided.pop(transfer.key, None)
        account.note_funds(line.sequence)
        self.check_limits(account)

    def lock(self, account_id: str, transfer: Transfer) -> None:
        """Lock an account for a transfer."""
        account = self.accounts[account_id]
        check(account.locked_by is None, f"{account_id} is locked twice, for {transfer.key} too")
        account.locked_by = transfer.key

    def unlock(self, account_id: str, transfer: Transfer) -> None:
        """Release the lock of a transfer."""
        account = self.accounts[account_id]
        check(account.locked_by == transfer.key, f"{account_id}: {transfer.key} had no lock")
        account.locked_by = None

    def check_limits(self, account: Account) -> None:
        """Check that an account stays within its limits however its pending transfers end."""
        check(account.held_minor >= 0, f"{account.account_id}: held {account.held_minor}")
        check(account.incoming_minor >= 0, f"{account.account_id}: incoming below 0")
        check(
            account.available_minor >= 0,
            f"{account.account_id} is {-account.available_minor} beyond its limit",
        )
        check(account.headroom_minor >= 0, f"{account.account_id} exceeds the largest balance")

    def check_unlocked(self, account_id: str, what: str) -> None:
        """Check that no other transfer reads or changes a locked account."""
        account = self.accounts.get(account_id)
        if account is not None and account.locked_by is not None:
            raise InvariantError(f"{what} while {account_id} is locked by {account.locked_by}")

    def check_conservation(self) -> None:
        """Check that posted balances and money in transit sum to zero in each currency."""
        for currency, posted in self.posted_minor.items():
            total = posted + self.in_transit_minor[currency]
            check(total == 0, f"{currency}: {total} minor units too many")

    def may_debit(self, caller: Caller | None, account_id: str) -> bool:
        """Return whether a caller may debit an account. Without authentication, anyone may."""
        if caller is None or caller.may_debit_any:
            return True
        account = self.accounts.get(account_id)
        return account is not None and account.settings.owner == caller.name

    def owner_at_start(self, transfer: Transfer) -> str | None:
        """Return the payer's owner when the transfer began, or at opening if that was later."""
        account = self.accounts.get(transfer.content[0])
        if account is None:
            return None
        sequence = transfer.started_sequence or (transfer.ending.sequence if transfer.ending else 0)
        return account.settings_at(max(sequence, account.history[0].sequence)).owner

    def rejection_to_change(self, command: ChangeAccount) -> Rejection | None:
        """Return the reason to reject a change of settings, or None if it is allowed."""
        if not self.may_debit(command.caller, command.account_id):
            return Rejection.ACCOUNT_NOT_OWNED
        account = self.accounts.get(command.account_id)
        if account is None:
            return Rejection.ACCOUNT_CHANGED
        settings = account.settings
        present = (settings.owner, settings.limit_minor, settings.status)
        _, limit_minor, status = wanted = command.applied_to(*present)
        if settings.sequence != command.known_sequence and wanted != present:
            return Rejection.ACCOUNT_CHANGED
        amounts = (account.posted_minor, account.held_minor, account.incoming_minor)
        used_minor = account.held_minor - account.posted_minor
        closes_too_early = status is AccountStatus.CLOSED and any(amounts)
        if closes_too_early or used_minor > limit_minor:
            return Rejection.ACCOUNT_IN_USE
        return None

    def rejection(self, content: Content, *, payer: bool, payee: bool) -> Rejection | None:
        """Return the reason to reject a transfer, checking only the selected legs, or None."""
        from_id, to_id, amount, currency, *_ = content
        reasons = {
            Rejection.SAME_ACCOUNT: payer and payee and from_id == to_id,
            Rejection.FROM_ACCOUNT_NOT_FOUND: payer and from_id not in self.accounts,
            Rejection.TO_ACCOUNT_NOT_FOUND: payee and to_id not in self.accounts,
        }
        if payer and (account := self.accounts.get(from_id)) is not None:
            reasons[Rejection.FROM_ACCOUNT_NOT_OPEN] = account.settings.status != AccountStatus.OPEN
            reasons[Rejection.CURRENCY_MISMATCH] = account.opened.currency != currency
            reasons[Rejection.INSUFFICIENT_FUNDS] = amount > account.available_minor
        if payee and (account := self.accounts.get(to_id)) is not None:
            reasons[Rejection.TO_ACCOUNT_CLOSED] = account.settings.status == AccountStatus.CLOSED
            mismatch = reasons.get(Rejection.CURRENCY_MISMATCH, False)
            reasons[Rejection.CURRENCY_MISMATCH] = mismatch or account.opened.currency != currency
            reasons[Rejection.BALANCE_LIMIT_EXCEEDED] = amount > self._unpromised_headroom(account)
        return min((reason for reason, holds in reasons.items() if holds), default=None)

    def _unpromised_headroom(self, account: Account) -> int:
        """Return an account's headroom, less what its 2PC vote as a payee has promised."""
        voter = None if account.locked_by is None else self.transfers[account.locked_by]
        is_payee = voter is not None and voter.content[1] == account.account_id
        return account.headroom_minor - (voter.content[2] if voter and is_payee else 0)

    def balance_minor(self, account_id: str) -> int:
        """Return the posted balance, or 0 for an unknown account."""
        account = self.accounts.get(account_id)
        return 0 if account is None else account.posted_minor
