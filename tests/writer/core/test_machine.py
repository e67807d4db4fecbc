"""Random histories: conservation, limits, exactly-once execution, and replay equal to live.

The model is deliberately naive: dictionaries, a list of outcomes per idempotency key, and sums.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.chain import Chained, Unchained
from contracts.coordination import Coordination
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    CALLER_LENGTH_MAX,
    COMMAND_FRAME_COMMANDS_MAX,
    DUE_EVENT_BYTES_MAX,
    DUE_EVENTS_MAX,
    FRAME_BYTES_MAX,
    ID_LENGTH_MAX,
    REFERENCE_LENGTH_MAX,
    WAITING_COMMANDS_MAX,
)
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    ChangeAccount,
    ClientCommand,
    CloseTimestamp,
    Command,
    DefineAsset,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.events import (
    EpochOpened,
    Event,
    TimestampClosed,
)
from contracts.messages.frames import COMMAND_FRAME, EVENT_FRAME, CommandFrame
from contracts.rejections import Rejection
from contracts.slot_map import SlotMap
from simulation.checks.states import replay
from tests.support.strategies import combinations_of, examples
from tests.writer.stories import outcome
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES
from writer.core.machine import Decision, Machine, QueuedFrame

KEY = b"k" * FINGERPRINT_KEY_BYTES
SLOTS = SlotMap(1)
AMOUNTS = (*range(1, 6), 1, 2**31, 2**53, 2**62, AMOUNT_MINOR_MAX - 1, AMOUNT_MINOR_MAX)
IDS = ("a", "b", "c", "d")
CURRENCIES = ("USD", "USD", "EUR")
OWNERS = ("ann", "ben", "")
LIMITS = (0, 3, AMOUNT_MINOR_MAX)
CALLERS = (
    None,
    Caller("bank", may_debit_any=True),
    Caller("ann", may_debit_any=False),
    Caller("ben", may_debit_any=False),
)
TRANSFERS = combinations_of(
    Transfer,
    (*IDS, "unknown"),
    (*IDS, "unknown"),
    AMOUNTS,
    CURRENCIES,
    ("t1", "t2", "t3", "t4", "t5", "t6", "t7", "t8"),
    (Coordination.CHOREOGRAPHY,),
    ("", "", "rent"),
    CALLERS,
)
COMMANDS: st.SearchStrategy[ClientCommand] = st.one_of(
    combinations_of(OpenAccount, IDS, CURRENCIES, LIMITS, OWNERS),
    TRANSFERS,
    TRANSFERS,
    combinations_of(ChangeAccount, IDS, range(2, 8), OWNERS, LIMITS, tuple(AccountStatus)),
)
FRAMES = st.lists(st.lists(COMMANDS, min_size=1, max_size=6), min_size=1, max_size=12)


@dataclass
class NaiveAccount:
    """An account as it was opened, and its current settings."""

    opened: OpenAccount
    opened_sequence: int
    owner: str
    limit_minor: int
    status: AccountStatus
    settings_sequence: int


@dataclass
class NaiveBank:
    """The reference model: derives the expected outcomes from first principles."""

    accounts: dict[str, NaiveAccount] = field(default_factory=dict)
    posted: dict[str, int] = field(default_factory=dict)
    decided: dict[tuple[str, str], tuple[Transfer, int]] = field(default_factory=dict)
    owners: dict[tuple[str, str], str] = field(default_factory=dict)
    """The former owner under whom each transfer was made."""

    def respond(self, command: ClientCommand, sequence: int) -> str:
        assert not isinstance(command, DefineAsset | Transaction | PlaceHold | VoidHold)
        match command:
            case OpenAccount():
                return self._open(command, sequence)
            case ChangeAccount():
                return self._change(command, sequence)
            case Transfer():
                return self._transfer(command, sequence)

    def _open(self, command: OpenAccount, sequence: int) -> str:
        known = self.accounts.get(command.account_id)
        if known is None:
            limit_minor = command.overdraft_limit_minor
            self.accounts[command.account_id] = NaiveAccount(
                command, sequence, command.owner, limit_minor, AccountStatus.OPEN, sequence
            )
            self.posted[command.account_id] = 0
            return "accepted"
        if known.opened != command:
            return "account_exists"
        return f"repeated@{known.opened_sequence}"

    def _change(self, command: ChangeAccount, sequence: int) -> str:
        if not self._may_debit(command.caller, command.account_id):
            return "account_not_owned"
        account = self.accounts.get(command.account_id)
        if account is None:
            return "account_changed"
        current = account.owner, account.limit_minor, account.status
        owner, limit_minor, status = wanted = command.applied_to(*current)
        if current != wanted and account.settings_sequence != command.known_sequence:
            return "account_changed"
        posted = self.posted[command.account_id]
        if posted < -limit_minor:
            return "account_in_use"
        if posted != 0 and status is AccountStatus.CLOSED:
            return "account_in_use"
        for name in self.decided:
            if name[0] == command.account_id and account.owner != owner:
                self.owners.setdefault(name, account.owner)
        account.owner, account.limit_minor, account.status = owner, limit_minor, status
        account.settings_sequence = sequence
        return "accepted"

    def _transfer(self, command: Transfer, sequence: int) -> str:
        name = (command.from_account_id, command.transaction_id)
        has_made = command.caller is not None and self.owners.get(name) == command.caller.name
        if not (has_made or self._may_debit(command.caller, command.from_account_id)):
            return "account_not_owned"
        content = replace(command, caller=None)
        if name in self.decided:
            first, first_sequence = self.decided[name]
            if first != content:
                return "idempotency_conflict"
            return f"repeated@{first_sequence}"
        self.decided[name] = (content, sequence)
        reason = self._reason(command)
        if reason is not None:
            return reason.name.lower()
        self.posted[command.from_account_id] -= command.amount_minor
        self.posted[command.to_account_id] += command.amount_minor
        return "accepted"

    def _may_debit(self, caller: Caller | None, account_id: str) -> bool:
        if caller is None or caller.name == "bank":
            return True
        return account_id in self.accounts and self.accounts[account_id].owner == caller.name

    def _reason(self, command: Transfer) -> Rejection | None:
        payer, payee = command.from_account_id, command.to_account_id
        reasons = {
            Rejection.SAME_ACCOUNT: payer == payee,
            Rejection.FROM_ACCOUNT_NOT_FOUND: payer not in self.accounts,
            Rejection.TO_ACCOUNT_NOT_FOUND: payee not in self.accounts,
        }
        if not any(reasons.values()):
            pays, receives = self.accounts[payer], self.accounts[payee]
            currencies = {pays.opened.currency, receives.opened.currency, command.currency}
            reasons |= {
                Rejection.FROM_ACCOUNT_NOT_OPEN: pays.status is not AccountStatus.OPEN,
                Rejection.TO_ACCOUNT_CLOSED: receives.status is AccountStatus.CLOSED,
                Rejection.CURRENCY_MISMATCH: len(currencies) > 1,
                Rejection.INSUFFICIENT_FUNDS: self.posted[payer] - command.amount_minor
                < -pays.limit_minor,
                Rejection.BALANCE_LIMIT_EXCEEDED: self.posted[payee] + command.amount_minor
                > AMOUNT_MINOR_MAX,
            }
        return min((reason for reason, holds in reasons.items() if holds), default=None)


def new_machine() -> Machine:
    return Machine(0, SLOTS)


def frame_of(decision: Decision) -> bytes:
    assert decision.data is not None
    return decision.data


def events_of(decision: Decision) -> list[Event]:
    return EVENT_FRAME.decode(frame_of(decision)).events


def posted(machine: Machine) -> dict[str, int]:
    accounts = machine.partition.accounts
    return {
        account_id: accounts.posted_minor[number] for account_id, number in accounts.numbers.items()
    }


def check_money(machine: Machine) -> None:
    """Per currency the posted amounts sum to 0, and no account is below its limit."""
    accounts = machine.partition.accounts
    sums: dict[str, int] = {}
    for number, currency in enumerate(map(accounts.currency, range(len(accounts)))):
        sums[currency] = sums.get(currency, 0) + accounts.posted_minor[number]
        assert accounts.available_minor(number) >= 0
    assert not any(sums.values())


def live(frames: list[list[ClientCommand]]) -> tuple[Machine, list[Decision]]:
    machine = new_machine()
    written = [machine.open_epoch("writer", KEY, 1_000)]
    for number, commands in enumerate(frames, 1):
        commit_group = [QueuedFrame(number, CommandFrame("proxy", number * 10, [*commands]))]
        written.append(machine.decide(commit_group, 1_000 + number, defaultdict(bytes)))
    return machine, written


@given(FRAMES)
@examples(300)
def test_every_outcome_matches_the_naive_model_and_money_is_always_conserved(
    frames: list[list[ClientCommand]],
) -> None:
    bank, machine = NaiveBank(), new_machine()
    machine.open_epoch("writer", KEY, 1_000)
    sequence = 1
    for number, commands in enumerate(frames, 1):
        for command in commands:
            sequence += 1
            frame = CommandFrame("proxy", sequence, [command])
            events = machine.decide([QueuedFrame(number, frame)], 1_000, defaultdict(bytes))
            (event,) = events_of(events)
            assert outcome(event) == bank.respond(command, sequence)
            assert posted(machine) == bank.posted
            check_money(machine)


@given(FRAMES)
def test_replay_gives_the_same_state_and_tip_as_live(frames: list[list[ClientCommand]]) -> None:
    machine, written = live(frames)
    replayed = new_machine()
    for events in written:
        link = replay(replayed, frame_of(events))
        assert isinstance(link, Chained)
        assert link.tip == events.tip
    assert posted(replayed) == posted(machine)
    assert replayed.tip == machine.tip
    assert replayed.position == machine.position


@given(FRAMES, st.data())
def test_grouping_frames_changes_no_outcome(
    frames: list[list[ClientCommand]], data: st.DataObject
) -> None:
    single, written = live(frames)
    grouped = new_machine()
    grouped.open_epoch("writer", KEY, 1_000)
    queue = [
        QueuedFrame(number, CommandFrame("proxy", number * 10, [*commands]))
        for number, commands in enumerate(frames, 1)
    ]
    events: list[Event] = []
    while queue:
        size = data.draw(st.integers(min_value=1, max_value=len(queue)))
        commit_group, queue = queue[:size], queue[size:]
        events += events_of(grouped.decide(commit_group, 2_000, defaultdict(bytes)))
    alone = [event for frame in written[1:] for event in events_of(frame)]
    assert events == alone
    assert posted(grouped) == posted(single)


@given(FRAMES, st.integers(min_value=0, max_value=11))
def test_frames_of_a_deposed_writer_change_nothing(
    frames: list[list[ClientCommand]], at: int
) -> None:
    machine, written = live(frames)
    deposed, _ = live(frames[: at % len(frames)])
    late = deposed.decide(
        [QueuedFrame(99, CommandFrame("proxy", 999, [OpenAccount("z", "USD", 0)]))], 5_000, {}
    )
    before = posted(machine), machine.tip
    assert isinstance(replay(machine, frame_of(late)), Unchained)
    assert (posted(machine), machine.tip) == before
    assert isinstance(replay(machine, frame_of(written[-1])), Unchained)


def test_the_largest_commit_group_fits_into_a_message() -> None:
    """With the longest texts, and each command from another caller."""
    machine = new_machine()
    machine.open_epoch("writer", KEY, 1_000)
    commands: list[Command] = [
        Transfer(
            "payer".ljust(ID_LENGTH_MAX, "-"),
            "payee".ljust(ID_LENGTH_MAX, "-"),
            AMOUNT_MINOR_MAX,
            "USD",
            str(number).ljust(ID_LENGTH_MAX, "-"),
            memo="\N{GRINNING FACE}" * REFERENCE_LENGTH_MAX,
            caller=Caller(str(number).ljust(CALLER_LENGTH_MAX, "-"), may_debit_any=True),
        )
        for number in range(COMMAND_FRAME_COMMANDS_MAX)
    ]
    sent = COMMAND_FRAME.decode(COMMAND_FRAME.encode(CommandFrame("proxy", 1, commands)))
    data = frame_of(machine.decide([QueuedFrame(1, sent)], 1_000, defaultdict(bytes)))
    waiting = len(data) // COMMAND_FRAME_COMMANDS_MAX * WAITING_COMMANDS_MAX
    assert len(data) + waiting + DUE_EVENTS_MAX * DUE_EVENT_BYTES_MAX <= FRAME_BYTES_MAX


def test_events_happen_when_they_are_decided_and_time_never_runs_backwards() -> None:
    machine = new_machine()
    machine.open_epoch("writer", KEY, 1_000)
    for number, now_ms in enumerate([5_000, 3_000, 7_000], 1):
        frame = CommandFrame("proxy", number, [OpenAccount(f"a{number}", "USD", 0)])
        machine.decide([QueuedFrame(number, frame)], now_ms, defaultdict(bytes))
        assert machine.tip.at_ms == max(5_000, now_ms)


def test_closing_a_timestamp_changes_nothing_but_the_time() -> None:
    machine = new_machine()
    machine.open_epoch("writer", KEY, 1_000)
    frame = CommandFrame("proxy", 1, [CloseTimestamp("a")])
    assert events_of(machine.decide([QueuedFrame(1, frame)], 5_000, defaultdict(bytes))) == [
        TimestampClosed()
    ]
    assert (machine.tip.at_ms, posted(machine)) == (5_000, {})


def test_the_fingerprint_key_of_the_first_epoch_stays() -> None:
    machine = new_machine()
    opened = [
        machine.open_epoch("first", KEY, 1_000),
        machine.open_epoch("second", b"x" * len(KEY), 1_000),
    ]
    for events in opened:
        (event,) = events_of(events)
        assert isinstance(event, EpochOpened)
        assert event.fingerprint_key == KEY
