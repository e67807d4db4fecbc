"""One partition's rules: the event that a message causes (decide), and its effect (evolve).

`decide` changes nothing that events derive, and `evolve` never rejects. Order, time and identity
are settled before a message gets here, so the same messages always produce the same result. The
coordinator (`protocols.coordinator`) has the same interface.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, assert_never, get_args

from msgspec import Struct, msgpack

from contracts.accounts import Accounts
from contracts.assets import Asset, Assets
from contracts.coordination import Step
from contracts.limits import DUE_EVENTS_MAX, OUTBOX_TRANSFERS_MAX, PARTITION_CURRENCIES_MAX
from contracts.messages.commands import (
    Caller,
    ChangeAccount,
    CloseTimestamp,
    DefineAsset,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    AssetDefined,
    AssetDefinitionDeduplicated,
    AssetDefinitionRejected,
    CoordinationBegun,
    CoordinationTimedOut,
    CreditApplied,
    CreditRejected,
    EpochOpened,
    Event,
    HoldDeduplicated,
    HoldExpired,
    HoldPlaced,
    HoldRejected,
    HoldVoided,
    HoldVoidRejected,
    OutboxSettled,
    SharePosted,
    ShareReleased,
    ShareReserved,
    StepRejected,
    StepResponseRecorded,
    StepTaken,
    TimestampClosed,
    TransactionBegun,
    TransactionCompleted,
    TransactionEvent,
    TransactionFinished,
    TransactionRejected,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferDeferred,
    TransferFinished,
    TransferForbidden,
    TransferRejected,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.messages.steps import (
    Acknowledgement,
    Coordinate,
    Credit,
    CreditRange,
    Ping,
    Pong,
    PostShare,
    Probe,
    ReleaseShare,
    Resend,
    ReserveShare,
    ShareResponse,
    StepResponse,
    TakeStep,
    Tick,
)
from contracts.protocols.saga import RECEIVE
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from contracts.slot_map import SlotMap
from infra.storage.fingerprint_table import FingerprintTable
from writer.core.assets import decide_definition
from writer.core.funds import Funds
from writer.core.idempotency import IdempotencyStore
from writer.core.ownership import NO_OWNER_LIMITS, OwnerCount, OwnerLimits, Owners
from writer.core.protocols.inbox import Inboxes
from writer.core.protocols.legs import (
    LANE_TRANSFERS_MAX,
    RETURNABLE,
    Lane,
    Legs,
    key_of,
)
from writer.core.protocols.outbox import Outboxes
from writer.core.resends import count_tick
from writer.core.rules import (
    Awaits,
    AwaitsCapacity,
    AwaitsOutcome,
    Blocked,
    Message,
    Outgoing,
)
from writer.core.transactions.driver import Transactions, payer_ids_of
from writer.core.transactions.holds import Holds
from writer.core.transfers import Transfers


class _Handler(Struct, frozen=True):
    """`Partition.decide`, `keys` and `after` for one type of message. The defaults do nothing."""

    decide: Callable[[Any], Event | Blocked | Awaits | None] = lambda _message: None
    keys: Callable[[Any], list[bytes]] = lambda _message: []
    after: Callable[[Any, Any], Iterable[Outgoing]] = lambda _message, _event: ()


class Partition:
    """One partition's rules, and the state derived from its events."""

    def __init__(
        self,
        number: int,
        slots: SlotMap,
        outbox_capacity: int = OUTBOX_TRANSFERS_MAX,
        owner_limits: OwnerLimits = NO_OWNER_LIMITS,
    ) -> None:
        self.number = number
        self.slots = slots
        self.accounts = Accounts()
        self.assets: Assets = {}
        self.account_table = FingerprintTable()
        """Vectorised lookup of account numbers for batches. It may lack the newest accounts."""
        self.outcomes = IdempotencyStore()
        """The idempotency store: outcomes of transfers whose payer is here, and of credit steps
        for payees here. Their keys never overlap.
        """
        self.owners = Owners(number, slots, self.accounts, self.outcomes)
        self._owned_accounts = OwnerCount(owner_limits.accounts)
        self.legs = Legs(self.accounts, self.outcomes)
        self.released = self.legs.released
        """Numbers of accounts that were unlocked. The machine removes them from the list."""
        self.outboxes = Outboxes(number, self.accounts, self.outcomes, outbox_capacity)
        self.inboxes = Inboxes(number)
        self.woken: list[Awaits] = []
        """Settlements that happened, for which messages may wait. The machine clears the list."""
        self.funds = Funds(
            self.accounts,
            self.legs,
            self.outboxes,
            self.woken.append,
            self._latest_sequence,
            self._overdue_holds,
        )
        self.shortfalls = self.funds.shortfalls
        parts = (self.accounts, self.outcomes, self.owners, self.funds)
        self.holds = Holds(*parts, self.woken, owner_limits.holds)
        self.transactions = Transactions(*parts, self.holds, self.legs, self.outboxes)
        self.transfers = Transfers(
            *parts, self.legs, self.outboxes, self.inboxes, self.transactions.driven
        )
        self.latest_sequence = 0
        """Sequence of the latest event."""
        self._handlers = self._handlers_by_type()

    def _handlers_by_type(self) -> dict[type, _Handler]:
        """Return the table that dispatches messages. A `match` would try each class in turn."""
        transfers, transactions, holds = self.transfers, self.transactions, self.holds
        request = _Handler(
            transactions.decide_request, transactions.request_keys, transactions.after_request
        )
        handlers: dict[type, _Handler] = {
            Transfer: _Handler(transfers.decide, self._transfer_keys, self._after_transfer),
            Credit: _Handler(transfers.decide_credit, after=self._after_credit),
            TakeStep: _Handler(transfers.decide_step, self._transfer_keys, self._after_step),
            StepResponse: _Handler(self.legs.decide_response),
            Transaction: _Handler(
                transactions.decide_command, transactions.command_keys, transactions.after_command
            ),
            ReserveShare: request,
            PostShare: request,
            ReleaseShare: request,
            ShareResponse: _Handler(
                transactions.decide_response,
                transactions.response_keys,
                transactions.after_response,
            ),
            PlaceHold: _Handler(holds.decide_place, self._hold_keys),
            VoidHold: _Handler(holds.decide_void, self._hold_keys),
            OpenAccount: _Handler(self._decide_opening),
            ChangeAccount: _Handler(self._decide_change),
            DefineAsset: _Handler(self._decide_definition),
            CloseTimestamp: _Handler(lambda _: TimestampClosed()),
            Tick: _Handler(after=self._after_tick),
            Probe: _Handler(after=self._after_probe),
            Resend: _Handler(after=self._after_resend),
            Coordinate: _Handler(),
            Ping: _Handler(),
            Pong: _Handler(),
            # These cause many events: see `Outboxes.decide` and `batches.receive`.
            Acknowledgement: _Handler(),
            CreditRange: _Handler(),
        }
        assert handlers.keys() == set(get_args(Message)), "every message has a handler"
        return handlers

    @property
    def unfinished_count(self) -> int:
        """Number of transfers and transactions that wait for another partition."""
        return len(self.legs.payers) + len(self.outboxes.unsettled) + len(self.transactions.driven)

    @property
    def needs_ticks(self) -> bool:
        """Whether anything may have to be resent, forgotten or expired."""
        return bool(self.unfinished_count or self.shortfalls.payers or self.holds.expiring_count)

    @property
    def oldest_started_at_ms(self) -> int:
        """When the oldest unfinished transfer was started, Unix ms; 0 if there is none."""
        legs = (leg.started_at_ms for leg in islice(self.legs.payers.values(), 1))
        driven = (each.begun_at_ms for each in islice(self.transactions.driven.values(), 1))
        return min((*legs, *driven, *self.outboxes.started_at_ms), default=0)

    @property
    def full_lanes(self) -> list[Lane]:
        """Destinations at capacity, to which no more transfers can start."""
        full = [lane for lane, count in self.transfers.lanes.items() if count >= LANE_TRANSFERS_MAX]
        return full + [(receiver, False) for receiver in self.outboxes.full]

    def due(self, at_ms: int) -> list[Event]:
        """Return the time-triggered events (hold expiries), at most DUE_EVENTS_MAX.

        Evolve them before the next call.
        """
        events = self.legs.expired(at_ms)
        return events + self.holds.expired(at_ms, DUE_EVENTS_MAX - len(events))

    def keys(self, message: Message) -> list[bytes]:
        """Return the fingerprints of the idempotency keys that deciding a message may look up."""
        return self._handlers[type(message)].keys(message)

    def decide(self, message: Message) -> Event | Blocked | Awaits | None:
        """Return the event that a message causes, or the lock or settlement it must wait for.

        Return None if it changes nothing, or if there is no capacity and its sender will resend it.
        """
        return self._handlers[type(message)].decide(message)

    def allows(self, caller: Caller, event: Event) -> bool:
        """Return whether the caller may cause this event in the current state.

        Debits and account changes are authorised here, everything else in the proxy.
        """
        if isinstance(event, TransferCompleted | TransferSent | TransferStarted):
            return self.owners.may_debit(caller, event.from_account_id)
        if isinstance(event, AccountChanged | HoldPlaced | HoldVoided):
            return self.owners.may_debit(caller, event.account_id)
        if isinstance(event, TransactionEvent):
            return all(self.owners.may_debit(caller, payer_id) for payer_id in payer_ids_of(event))
        return True

    def evolve(self, event: Event, sequence: int, at_ms: int) -> None:  # noqa: C901, PLR0912, PLR0915  # a case per kind
        """Apply an event to the state. This never rejects."""
        self.latest_sequence = sequence
        match event:
            case TransferCompleted():
                numbers = self.accounts.numbers
                payer, payee = numbers[event.from_account_id], numbers[event.to_account_id]
                self.accounts.post_transfer(payer, payee, event.amount_minor)
                self.outcomes.insert(event, sequence, None)
            case TransferSent():
                self.outboxes.send(event, sequence, at_ms)
            case CreditApplied():
                self.inboxes.advance(event.sender, event.offset, 1)
                payee = self.accounts.numbers[event.to_account_id]
                self.accounts.post_move(RECEIVE, payee, event.amount_minor)
            case OutboxSettled():
                self._settle(event, sequence)
            case (
                ShareReserved()
                | SharePosted()
                | TransactionBegun()
                | TransactionFinished()
                | TransactionCompleted()
                | TransactionRejected()
                | ShareReleased()
            ):
                self.transactions.evolve(event, sequence, at_ms)
            case CreditRejected():
                self.inboxes.advance(event.sender, event.offset, 1, [(event.offset, event.reason)])
            case TransferReturned():
                self.outboxes.refund(event, sequence)
                self._resolved(event.from_account_id, event.amount_minor)
            case StepTaken():
                self.legs.apply_step(event, sequence, at_ms)
                if event.step is Step.CONFIRM_DEBIT:
                    self._resolved(event.from_account_id, 0)
            case TransferStarted():
                self.legs.start(event, at_ms)
                self.transfers.count(event, +1)
            case TransferFinished():
                leg = self.legs.finish(event, sequence)
                self.transfers.count(leg, -1)
                if leg.state in RETURNABLE:
                    self._resolved(leg.from_account_id, leg.amount_minor if event.reason else 0)
            case TransferRejected() | StepRejected():
                if event.reason not in KEY_NOT_CONSUMED:
                    self.outcomes.insert(event, sequence, event.reason)
            case HoldPlaced() | HoldVoided() | HoldExpired() | HoldRejected():
                self.holds.evolve(event, sequence)
            case AccountOpened():
                self.accounts.open(event, sequence, at_ms)
                self._owned_accounts.add(event.owner, +1)
            case AccountChanged():
                self._change(event, sequence)
            case AssetDefined():
                self.assets[event.code] = Asset(event.decimals, sequence, at_ms)
            case EpochOpened():
                self.outcomes.set_key(event.fingerprint_key)
            case (
                TransferDeduplicated()
                | TransferAwaited()
                | TransferDeferred()
                | TransferForbidden()
                | HoldDeduplicated()
                | HoldVoidRejected()
                | AccountOpenDeduplicated()
                | AccountOpenRejected()
                | AccountChangeRejected()
                | AssetDefinitionDeduplicated()
                | AssetDefinitionRejected()
                | TimestampClosed()
            ):
                pass
            case CoordinationBegun() | StepResponseRecorded() | CoordinationTimedOut():
                raise AssertionError("a coordinator's event in an account partition's journal")
            case _:
                assert_never(event)

    def after(self, message: Message | None, event: Event | None) -> Iterable[Outgoing]:
        """Return the messages to send once an evolved event is durable.

        `message` is None if time caused the event; `event` is None if the message changed nothing.
        """
        return () if message is None else self._handlers[type(message)].after(message, event)

    def pending_requests(self) -> Iterable[Outgoing]:
        """Return every request that other partitions have yet to respond to."""
        return [
            *self.transfers.requests_of(self.legs.payers.values()),
            *self.outboxes.probes(is_tick=False),
            *self.transactions.pending_requests(is_tick=False),
        ]

    def tick(self) -> list[Outgoing]:
        """Count a tick, and return the requests whose responses have become overdue."""
        self.shortfalls.tick()
        legs = filter(count_tick, self.legs.payers.values())
        return self.transfers.requests_of(legs) + self.transactions.pending_requests(is_tick=True)

    def check(self) -> None:
        """Assert that posted balances and the amounts sent to other partitions sum to 0."""
        self.accounts.check()

    def dump_state(self) -> Iterator[bytes]:
        """Check the current state, and return it as lazily encoded chunks.

        The call itself copies only mutable data: 20 ms for a million accounts. Another thread may
        read the chunks, and later changes don't show in them. Equal states produce equal chunks.
        """
        self.check()
        small = [
            self.outcomes.dump_state(),
            self.owners.dump_state(),
            msgpack.encode(self.assets),
            self.inboxes.dump_state(),
        ]
        return chain(
            small,
            self.outboxes.dump_state(),
            self.legs.dump_state(),
            self.transactions.dump_state(),
            self.holds.dump_state(),
            self.accounts.dump_state(),
        )

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore the output of `dump_state` into a fresh partition. Discard it if this fails."""
        self.outcomes.load_state(next(chunks))
        self.owners.load_state(next(chunks))
        self.assets = msgpack.decode(next(chunks), type=Assets)
        self.inboxes.load_state(next(chunks))
        self.outboxes.load_state(chunks)
        legs, transactions, holds = next(chunks), next(chunks), Holds.take_chunks(chunks)
        self.accounts.load_state(chunks)
        if self._owned_accounts.limit:
            for number in range(len(self.accounts)):
                self._owned_accounts.add(self.accounts.current_owner(number), +1)
        self.legs.load_state(legs)
        self.holds.load_state(holds)
        self.transactions.load_state(transactions)
        for leg in self.legs.payers.values():
            self.transfers.count(leg, +1)

    def _latest_sequence(self) -> int:
        return self.latest_sequence

    def _overdue_holds(self, account_id: str) -> Awaits | None:
        return self.holds.overdue(account_id)

    # --- handlers of messages ---

    def _transfer_keys(self, transfer: Transfer | TakeStep) -> list[bytes]:
        return [self.outcomes.fingerprint(transfer.from_account_id, transfer.transaction_id)]

    def _hold_keys(self, command: PlaceHold | VoidHold) -> list[bytes]:
        return [self.outcomes.hold_fingerprint(command.account_id, command.hold_id)]

    def _decide_definition(self, command: DefineAsset) -> Event:
        return decide_definition(command, self.number, self.assets)

    def _after_transfer(self, _: Transfer, event: Event | None) -> Iterable[Outgoing]:
        if type(event) is TransferSent:
            return self.outboxes.credits(event)
        if type(event) is TransferStarted:
            return self.transfers.requests_of([self.legs.payers[key_of(event)]])
        return ()

    def _after_credit(self, credit: Credit, _: Event | None) -> Iterable[Outgoing]:
        self.inboxes.owe(credit.sender, credit.offset)
        return ()

    def _after_step(self, request: TakeStep, event: Event | None) -> Iterable[Outgoing]:
        response = self.legs.respond(request, event)
        return () if response is None else (Outgoing(request.reply_to, response),)

    def _after_probe(self, probe: Probe, _: None) -> Iterable[Outgoing]:
        return self.inboxes.respond(probe)

    def _after_resend(self, request: Resend, _: None) -> Iterable[Outgoing]:
        return self.outboxes.resend(request)

    def _after_tick(self, _tick: Tick, _: None) -> Iterable[Outgoing]:
        return self.outboxes.probes(is_tick=True)

    # --- opening and changing an account ---

    def _decide_opening(self, command: OpenAccount) -> Event:
        # Checks run in the order of the Rejection enum: the first failure wins.
        if not self.owners.is_here(command.account_id):
            return AccountOpenRejected(command.account_id, Rejection.WRONG_PARTITION)
        accounts = self.accounts
        number = accounts.numbers.get(command.account_id)
        wanted = (command.currency, command.overdraft_limit_minor, command.owner)
        if number is None:
            currencies = accounts.currencies
            if len(currencies) >= PARTITION_CURRENCIES_MAX and command.currency not in currencies:
                return AccountOpenRejected(command.account_id, Rejection.TOO_MANY_ASSETS)
            if self._owned_accounts.is_full(command.owner):
                return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_LIMIT_REACHED)
            return AccountOpened(command.account_id, *wanted)
        if wanted == (
            accounts.currency(number),
            accounts.overdraft_limit_minor[number],
            accounts.owner[number],
        ):
            return AccountOpenDeduplicated(command.account_id, accounts.opened_sequence[number])
        return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_EXISTS)

    def _decide_change(self, command: ChangeAccount) -> Event | Blocked | Awaits:
        if not self.owners.is_here(command.account_id):
            return AccountChangeRejected(command.account_id, Rejection.WRONG_PARTITION)
        caller = command.caller
        if caller is not None and not self.owners.may_debit(caller, command.account_id):
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_NOT_OWNED)
        number = self.accounts.numbers.get(command.account_id)
        if number is None:
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_CHANGED)
        blocked = self.legs.blocked(command.account_id)
        if blocked is not None:
            return blocked
        settings = self.accounts.settings(number)
        current = (settings.owner, settings.overdraft_limit_minor, settings.status)
        owner, limit_minor, status = wanted = command.applied_to(*current)
        if command.known_sequence != settings.sequence and wanted != current:
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_CHANGED)
        if not self.accounts.allows_settings(number, limit_minor, status):
            rejected = AccountChangeRejected(command.account_id, Rejection.ACCOUNT_IN_USE)
            return self.holds.overdue(command.account_id) or rejected
        return AccountChanged(command.account_id, owner, limit_minor, status)

    def _change(self, event: AccountChanged, sequence: int) -> None:
        number = self.accounts.numbers[event.account_id]
        owner = self.accounts.current_owner(number)
        if owner != event.owner:
            sent = self.outboxes.keys_of(number) if self.accounts.incoming_minor[number] else ()
            unfinished = chain(self.legs.payers, self.transactions.driven, sent)
            self.owners.add(event.account_id, owner, sequence, unfinished)
            self._owned_accounts.add(owner, -1)
            self._owned_accounts.add(event.owner, +1)
            self.holds.change_owner(event.account_id, owner, event.owner)
        self.accounts.change(event, sequence)

    # --- money that may come back ---

    def _resolved(self, account_id: str, returned_minor: int) -> None:
        self.shortfalls.resolved(self.accounts.numbers[account_id], returned_minor)

    def _settle(self, event: OutboxSettled, sequence: int) -> None:
        incoming = self.accounts.incoming_minor
        before = {payer: incoming[payer] for payer in self.shortfalls.payers}
        self.outboxes.settle(event, sequence)
        for payer, incoming_minor in before.items():
            if incoming[payer] != incoming_minor:
                self.shortfalls.resolved(payer)
        self.woken += (AwaitsOutcome(event.receiver), AwaitsCapacity(event.receiver))
