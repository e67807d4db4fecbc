"""The driver of atomic transactions: the partition of the first payer.

A transaction within one partition is one event. Any other is TCC over the partitions' shares:

    BEGUN ─ all rounds reserved ─▶ COMMITTED ─ all others posted ───▶ FINISHED
       └─── a share is rejected ─▶ ABORTED ─── all others released ─▶ FINISHED
            or waits too long (`timeout`)

Only these states are journaled, not the responses that lead to them. Requests are idempotent, so a
new leader just asks again. `contracts.messages.events` lists the events.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct, field, msgpack
from msgspec.structs import replace

from contracts.coordination import Sides
from contracts.exemptions import exemptions_of
from contracts.identifiers import IdempotencyKey
from contracts.limits import DESTINATION_TRANSFERS_MAX
from contracts.messages.commands import Force, OfTransaction, Refund, Transaction, UpTo
from contracts.messages.events import (
    Event,
    SharePosted,
    ShareReleased,
    ShareReserved,
    TransactionBegun,
    TransactionCompleted,
    TransactionEvent,
    TransactionFinished,
    TransactionRejected,
    TransferForbidden,
)
from contracts.messages.steps import (
    PostShare,
    ReleaseShare,
    ReserveShare,
    ShareRequest,
    ShareResponse,
)
from contracts.postings import transaction_postings
from contracts.rejections import Rejection
from writer.core.accounts.keys import decide_duplicate, key_of
from writer.core.accounts.layer import AccountLayer
from writer.core.occupancy import Occupancy
from writer.core.rules import (
    Awaits,
    AwaitsOutcome,
    AwaitsRefund,
    Blocked,
    Outgoing,
    RefundRequest,
    Wait,
    caller_name,
)
from writer.core.transactions.holds import Holds
from writer.core.transactions.refund_queues import identity_of
from writer.core.transactions.refunds import Refunds
from writer.core.transactions.rounds import Round, rounds_of
from writer.core.transactions.share_checks import Failure, Passed, ShareChecks
from writer.core.transactions.shares import Share, Shares
from writer.core.transactions.timeout import Timer

_Request = Transaction | TransactionBegun | TransactionCompleted | TransactionRejected
"""A command, or an event that has its content."""

_DECISIONS: Final = (SharePosted, ShareReleased)
"""In the driver's partition, the events that commit or abort a transaction."""


class _Progress(Struct):
    """Which shares have responded. It is not journaled, so a new leader starts without it."""

    rounds: list[Round]
    """The reservations that are still to be confirmed, the current round first."""
    ends: dict[int, int] = {}
    """By partition, the sequence at which its share ended."""
    timer: Timer = field(default_factory=Timer)


class Driven(Struct):
    """An unfinished transaction."""

    begun: TransactionBegun
    begun_at_ms: int
    others: list[int]
    """The other partitions that have a share, in ascending order."""
    progress: _Progress
    is_decided: bool = False
    failure: Failure | None = None


class _Snapshot(Struct, frozen=True, array_like=True):
    driven: list[tuple[TransactionBegun, int, bool, Failure | None]]
    shares: list[tuple[IdempotencyKey, Share]]
    refunds: bytes


class Transactions:
    """One partition's part in transactions: as their driver, and through its `shares`."""

    def __init__(self, layer: AccountLayer, holds: Holds) -> None:
        self._layer = layer
        self._accounts = layer.accounts
        self._outcomes = layer.outcomes
        self._owners = layer.owners
        self._holds = holds
        self._refunds = Refunds(layer)
        self.refund_queues = self._refunds.queues
        self._checks = ShareChecks(layer, holds, self._refunds)
        self.shares = Shares(layer, self._checks, self._refunds)
        self.driven: dict[IdempotencyKey, Driven] = {}
        """The unfinished transactions that began here, oldest first."""
        self._occupancy = defaultdict[int, Occupancy](lambda: Occupancy(DESTINATION_TRANSFERS_MAX))
        """The same transactions, for each other partition that has a share."""

    # --- keys: see `Partition.keys` ---

    def command_keys(self, command: Transaction) -> list[bytes]:
        """Return the keys that `decide_command` may look up."""
        return self._keys(command, command.hold_id)

    def request_keys(self, request: ShareRequest) -> list[bytes]:
        """Return the keys that `decide_request` may look up."""
        return [] if key_of(request) in self.shares.reserved else self._keys(request)

    def response_keys(self, response: ShareResponse) -> list[bytes]:
        """Return the keys that `decide_response` may look up: those that an abort consumes."""
        may_abort = response.reason is not None or response.is_waiting
        driven = self.driven.get(key_of(response)) if may_abort else None
        return [] if driven is None else self._keys(driven.begun)

    def _keys(self, transaction: OfTransaction, hold_id: str = "") -> list[bytes]:
        first_id, transaction_id = key = key_of(transaction)
        outcomes, driven = self._outcomes, self.driven.get(key)
        keys = [outcomes.fingerprint(first_id, transaction_id)]
        for transfer in transaction.transfers:
            payer_id = transfer.from_account_id
            if payer_id != first_id and self._owners.is_here(payer_id):
                keys.append(outcomes.fingerprint(payer_id, transaction_id))
        if isinstance(transaction, Transaction | ReserveShare) and isinstance(
            transaction.terms, Refund
        ):
            keys += self._refunds.keys(transaction.transfers, transaction.terms)
        if hold_id:
            keys.append(outcomes.hold_fingerprint(first_id, hold_id))
        if driven is not None and driven.begun.hold_id:
            keys.append(outcomes.hold_fingerprint(first_id, driven.begun.hold_id))
        return keys

    # --- decide: see `Partition.decide` ---

    def decide_request(self, request: ShareRequest) -> Event | Blocked | Awaits | None:
        """Decide a driver's request for this partition's share."""
        decided = self._decide_request(request)
        if type(request) is ReserveShare:
            self._queue_refund(request, decided)
        return decided

    def decide_command(self, command: Transaction) -> Event | Blocked | Awaits | None:
        """Decide a client's transaction."""
        decided = self._decide_command(command)
        self._queue_refund(command, decided)
        return decided

    def _queue_refund(self, request: RefundRequest, decided: Event | Wait | None) -> None:
        """Keep a refund in the queues of its bounds for as long as it waits."""
        if not isinstance(request.terms, Refund):
            return
        # A duplicate has passed no check, so a stranger to the payment could have sent it.
        if isinstance(decided, Wait) and not isinstance(decided, AwaitsOutcome):
            self.refund_queues.join(request, self._refunds.claims(request.transfers, request.terms))
        else:
            self.leave_refund_queues(request)
        if isinstance(decided, AwaitsRefund):  # those that go first may need the same funds
            self._withdraw_debits(self._checks.payers(request), request.transaction_id)

    def leave_refund_queues(self, request: RefundRequest) -> None:
        """Take a request out of the queues of refunds, if it is in any."""
        self.refund_queues.leave(identity_of(request))

    def _withdraw_debits(self, payer_ids: Iterable[str], transaction_id: str) -> None:
        """Let no other debit of these payers queue behind those of a transaction."""
        for payer_id in payer_ids:
            payer = self._accounts.numbers.get(payer_id)
            if payer is not None:
                self._layer.reservations.shortfalls.withdraw(payer, transaction_id)

    def _decide_request(self, request: ShareRequest) -> Event | Blocked | Awaits | None:
        key = key_of(request)
        if not self._owners.is_here(key[0]):
            return self.shares.decide(request)
        driven = self.driven.get(key)
        if driven is None or driven.is_decided:
            return None
        return self.shares.decide(request, driven.begun.hold_id)

    def _decide_command(self, command: Transaction) -> Event | Blocked | Awaits | None:
        # The same order as for a transfer: partition, caller, duplicate, capacity, the rest.
        owners = self._owners
        if not owners.is_here(command.from_account_id):
            return _rejected(command, Failure(Rejection.WRONG_PARTITION, 0))
        if not owners.may_debit(command.caller, command.from_account_id):
            is_own = owners.owned_when_made(command.caller, key_of(command))
            return (self._decide_duplicate(command) if is_own else None) or TransferForbidden()
        return self._decide_duplicate(command) or self._decide_new(command)

    def _decide_duplicate(self, command: Transaction) -> Event | Awaits | None:
        key = key_of(command)
        state = self._layer.keys.lookup(key)
        if state is None:
            return None
        decided = decide_duplicate(key, state, self._content(command, command.hold_id))
        return decided or _rejected(command, Failure(Rejection.IDEMPOTENCY_CONFLICT, 0))

    def _decide_new(self, command: Transaction) -> Event | Blocked | Awaits | None:
        """Return None if the caller has no room at a partition that has a share (backpressure)."""
        rounds = rounds_of(command.transfers, self._owners.slots)
        others = self._others(rounds)
        for other in others:
            if not self._occupancy[other].has_room(caller_name(command)):
                return None
        sides = rounds[0].get(self._owners.partition)
        if sides is None:
            return _begun(command)
        payable = self._checks.affordable(command) if type(command.terms) is UpTo else command
        if not isinstance(payable, Transaction):
            return self._decide_failed(command, payable)
        verdict = self._checks.check(payable, sides, command.hold_id)
        if not isinstance(verdict, Passed):
            return self._decide_failed(command, verdict)
        head = (command.transaction_id, payable.transfers)
        if not others:
            capture = self._checks.capture(command, command.hold_id)
            return TransactionCompleted(*head, capture, verdict.terms)
        return TransactionBegun(
            *head,
            command.hold_id,
            command.caller,
            sides,
            verdict.payer_ids,
            verdict.reservations,
            verdict.terms,
        )

    def _decide_failed(
        self, command: Transaction, verdict: Failure | Blocked | Awaits
    ) -> Event | Blocked | Awaits:
        """Decide a new transaction whose driver's share didn't pass."""
        if not isinstance(verdict, Failure):
            return verdict
        if not all(self._owners.is_here(each.from_account_id) for each in command.transfers):
            return _begun(command)  # an abort consumes the other partitions' keys too
        free = self._checks.free_payers(command, command.caller)
        return _rejected(command, verdict, (command.from_account_id, *free))

    def decide_response(self, response: ShareResponse) -> Event | None:
        """Return the decision or the outcome, if this response is the last that it needs."""
        key = key_of(response)
        driven = self.driven.get(key)
        if driven is None:
            return None
        begun, progress = driven.begun, driven.progress
        if driven.is_decided:
            ends = progress.ends | {response.partition: response.end_sequence}
            if not response.end_sequence or len(ends) < len(driven.others):
                return None
            failure, sequences = driven.failure, tuple(sorted(ends.items()))
            if failure is None:
                return TransactionFinished(*key, None, None, sequences)
            return TransactionFinished(*key, failure.reason, failure.transfer_index, sequences)
        if not response.may_decide:
            return None  # it follows a later leader's decision; its frame has no space for an event
        if response.reason is not None:
            failure = Failure(response.reason, response.transfer_index)
            return self.shares.released(begun, failure, begun.caller)
        if progress.timer.is_expired and _delays(response, progress.rounds[0]):
            failure = Failure(Rejection.COORDINATION_TIMED_OUT, response.transfer_index)
            return self.shares.released(begun, failure, begun.caller)
        current, *later = progress.rounds
        if later or len(current) > 1 or not _confirms(response, current):
            return None
        return self.shares.posted(begun, begun.hold_id)

    def _content(self, transaction: _Request, hold_id: str) -> bytes:
        """Return the content fingerprint of what the client sent, not of what was decided."""
        transfers, terms = transaction.transfers, transaction.terms
        if isinstance(terms, Refund):
            terms = terms.uncited()
        elif isinstance(terms, Force):
            terms = Force()  # a retry of a request from before format 11 must match its record
        elif type(terms) is UpTo:
            transfers = (replace(transfers[0], amount_minor=terms.requested_minor),)
        return self._outcomes.content_of(transfers, hold_id, *filter(None, [terms]))

    def _others(self, rounds: list[Round]) -> list[int]:
        return sorted(set().union(*rounds) - {self._owners.partition})

    # --- messages to send: see `Partition.after` ---

    def after_command(self, command: Transaction, event: Event | None) -> list[Outgoing]:
        """Return the first requests of a transaction that has begun."""
        is_begun = type(event) is TransactionBegun
        return self._requests(self.driven[key_of(command)]) if is_begun else []

    def after_request(self, request: ShareRequest, event: Event | None) -> list[Outgoing]:
        """Return the response to the driver, or the requests if its own share has decided."""
        key, partition = key_of(request), self._owners.partition
        driven = self.driven.get(key)
        if driven is not None and type(event) in _DECISIONS:
            return self._requests(driven)
        driver = self._owners.slots.partition_of(key[0])
        if driver == partition and (driven is None or driven.is_decided):
            return []
        response = self.shares.respond(request, partition)
        return [] if response is None else [Outgoing(driver, response)]

    def after_wait(self, request: ReserveShare) -> Outgoing:
        """Return the response that tells the driver that a share can't be reserved yet."""
        driver = self._owners.slots.partition_of(request.from_account_id)
        return Outgoing(driver, self.shares.respond_waiting(request, self._owners.partition))

    def after_response(self, response: ShareResponse, event: Event | None) -> list[Outgoing]:
        """Count a response as progress, and return the requests that it makes due."""
        driven = self.driven.get(key_of(response))
        if driven is None:
            return []
        is_decision = type(event) in _DECISIONS
        return self._requests(driven) if is_decision else self._advance(driven, response)

    def pending_requests(self, *, is_tick: bool) -> list[Outgoing]:
        """Return the requests that have no response yet; on a tick, only the overdue ones."""
        return [
            request
            for driven in self.driven.values()
            if not is_tick or driven.progress.timer.tick()
            for request in self._requests(driven)
        ]

    def _advance(self, driven: Driven, response: ShareResponse) -> list[Outgoing]:
        progress = driven.progress
        if driven.is_decided:
            if response.end_sequence:
                progress.ends[response.partition] = response.end_sequence
        elif _delays(response, progress.rounds[0]):
            progress.timer.is_waiting = True
        elif _confirms(response, progress.rounds[0]):
            del progress.rounds[0][response.partition]
            if not progress.rounds[0]:
                del progress.rounds[0]
                progress.timer.next_requests()
                return self._requests(driven)
        return []

    def _requests(self, driven: Driven) -> list[Outgoing]:
        begun, progress, failure = driven.begun, driven.progress, driven.failure
        head = (begun.transaction_id, begun.transfers)
        if not driven.is_decided:
            return [
                Outgoing(partition, ReserveShare(*head, sides, begun.caller, begun.terms))
                for partition, sides in progress.rounds[0].items()
            ]
        request = (
            PostShare(*head)
            if failure is None
            else ReleaseShare(*head, failure.reason, failure.transfer_index, begun.caller)
        )
        return [Outgoing(other, request) for other in driven.others if other not in progress.ends]

    # --- evolve ---

    def evolve(self, event: TransactionEvent, sequence: int, at_ms: int) -> None:
        """Apply an event of a transaction."""
        key = key_of(event)
        exemptions = exemptions_of(getattr(event, "terms", None))
        self._accounts.post(transaction_postings(event), is_forced=exemptions.funds)
        match event:
            case ShareReserved():
                self._reserve(key, event, sequence)
            case SharePosted() | ShareReleased():
                self._end_share(key, event, sequence)
            case TransactionBegun():
                self._begin(event, at_ms)
                if event.sides:
                    self._reserve(key, event, sequence)
            case TransactionFinished():
                self._finish(self.driven.pop(key), sequence, event.reason)
            case TransactionCompleted():
                self._complete(event, sequence)
            case TransactionRejected():
                if event.payer_ids:
                    self.shares.consume(key, event.payer_ids, sequence)
                    self._record(event, event.hold_id, sequence, event.reason)

    def _complete(self, event: TransactionCompleted, sequence: int) -> None:
        if hold_id := event.capture.hold_id if event.capture else "":
            self._holds.close((event.from_account_id, hold_id), Rejection.HOLD_CAPTURED)
        if isinstance(event.terms, Refund):
            self._refunds.reserve(event.transfers, event.terms)
            self._refunds.end(event.transfers, event.terms, is_posted=True)
        self.shares.consume(key_of(event), payer_ids_of(event), sequence)
        self._record(event, hold_id, sequence, None)

    def _begin(self, begun: TransactionBegun, at_ms: int) -> Driven:
        rounds = rounds_of(begun.transfers, self._owners.slots)
        progress = _Progress(rounds[1:] if begun.sides else rounds)
        driven = self.driven[key_of(begun)] = Driven(begun, at_ms, self._others(rounds), progress)
        caller = "" if begun.caller is None else begun.caller.name
        for other in driven.others:
            self._occupancy[other].add(key_of(begun), caller)
        self._layer.keys.claim(key_of(begun), self._content(begun, begun.hold_id))
        return driven

    def _finish(self, driven: Driven, sequence: int, reason: Rejection | None) -> None:
        assert driven.is_decided, "a transaction finishes after its decision"
        for other in driven.others:
            self._occupancy[other].remove(key_of(driven.begun))
        self._layer.keys.finish(key_of(driven.begun), sequence, reason)

    def _reserve(
        self, key: IdempotencyKey, event: TransactionBegun | ShareReserved, sequence: int
    ) -> None:
        self.shares.reserve(event, sequence)
        if (hold := self._hold_of(key)) and event.sides is not Sides.CREDITS:
            self._layer.holds.begin_capture(hold)

    def _end_share(
        self, key: IdempotencyKey, event: SharePosted | ShareReleased, sequence: int
    ) -> None:
        driven, hold = self.driven.get(key), self._hold_of(key)
        if isinstance(event, ShareReleased):  # the share may have been waiting
            self.refund_queues.leave(key)
            self._withdraw_debits((event.from_account_id, *event.payer_ids), event.transaction_id)
        self.shares.end(event, sequence, is_driver=driven is not None)
        if driven is None:
            return
        assert not driven.is_decided, "a transaction is decided once"
        driven.is_decided = True
        driven.progress.timer.next_requests()
        if isinstance(event, ShareReleased):
            driven.failure = Failure(event.reason, event.transfer_index)
            if hold:
                self._layer.holds.abort_capture(hold)
        elif hold:
            self._holds.close(hold, Rejection.HOLD_CAPTURED)

    def _hold_of(self, key: IdempotencyKey) -> tuple[str, str] | None:
        """Return the hold that a transaction driven here has reserved with its debits, if any."""
        driven = self.driven.get(key)
        if driven is None or not driven.begun.hold_id or key not in self.shares.reserved:
            return None
        return key[0], driven.begun.hold_id

    def _record(
        self, transaction: _Request, hold_id: str, sequence: int, reason: Rejection | None
    ) -> None:
        fingerprint = self._outcomes.fingerprint(*key_of(transaction))
        self._outcomes.put(fingerprint, sequence, self._content(transaction, hold_id), reason)

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return one lazily encoded chunk."""
        driven = [
            (each.begun, each.begun_at_ms, each.is_decided, each.failure)
            for each in self.driven.values()
        ]
        shares = [*self.shares.reserved.items()]
        return map(msgpack.encode, [_Snapshot(driven, shares, self._refunds.dump_state())])

    def load_state(self, chunk: bytes) -> None:
        """Restore the output of `dump_state`, after the accounts and the holds."""
        frozen = msgpack.decode(chunk, type=_Snapshot)
        self._refunds.load_state(frozen.refunds)
        for begun, at_ms, is_decided, failure in frozen.driven:
            driven = self._begin(begun, at_ms)
            driven.is_decided, driven.failure = is_decided, failure
        for key, share in frozen.shares:
            self.shares.restore(key, share)
            if hold := self._hold_of(key):
                self._layer.holds.begin_capture(hold)


def payer_ids_of(event: TransactionEvent) -> tuple[str, ...]:
    """Return the payers in its partition that an event's caller must be allowed to debit."""
    if isinstance(event, SharePosted | TransactionFinished):
        return ()  # authorised when the debits were reserved
    payer_ids: Iterable[str]
    if isinstance(event, TransactionCompleted):
        payer_ids = (each.from_account_id for each in event.transfers)
    elif isinstance(event, TransactionBegun):
        payer_ids = (event.from_account_id, *event.payer_ids)
    else:
        payer_ids = event.payer_ids
    return tuple(dict.fromkeys(payer_ids))


def _confirms(response: ShareResponse, round_: Round) -> bool:
    return bool(response.reserved & round_.get(response.partition, 0))


def _delays(response: ShareResponse, round_: Round) -> bool:
    """Return whether a share waits in this round. A late response may be of an earlier one."""
    return response.is_waiting and bool(round_.get(response.partition, 0) & Sides.DEBITS)


def _begun(command: Transaction) -> TransactionBegun:
    """Return the event that begins a transaction without reserving anything."""
    head = (command.transaction_id, command.transfers, command.hold_id, command.caller)
    return TransactionBegun(*head, terms=command.terms)


def _rejected(
    command: Transaction, failure: Failure, payer_ids: tuple[str, ...] = ()
) -> TransactionRejected:
    head = (command.transaction_id, command.transfers, command.hold_id)
    return TransactionRejected(
        *head, failure.reason, failure.transfer_index, payer_ids, command.terms
    )
