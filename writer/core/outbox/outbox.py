"""The transactional outbox: transfers that were debited here and are not settled yet.

    debit, append ── Credit or CreditRange ──▶ the receiver's inbox applies them in offset order
    return, settle ◀── Acknowledgement ───────┘

There is one outbox per receiving partition, derived from the journal. Each transfer is sent once,
when its debit is durable. If nothing settles for a while, or a new epoch begins, a small `Probe`
asks the receiver what it is missing, so a leaderless partition's queue doesn't fill with copies.

Callers share an outbox by the rule of `occupancy`, which comes to this: a caller may exceed the
capacity by a third of what the others hold. Only batches can outrun the receiver, so only they are
attributed to a caller. Single transfers count against everyone.

A transfer's key is in flight until it settles.
Source: Richardson, "Microservices Patterns" (2018), section 3.3.7.
"""

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Final

import numpy as np
from msgspec import Struct, msgpack

from contracts.arrays import Numbers
from contracts.identifiers import IdempotencyKey
from contracts.limits import OUTBOX_BYTES_MAX, OUTBOX_TRANSFERS_MAX, RESEND_TICKS
from contracts.messages.batches import TransferBatch, columns_of, commands_of
from contracts.messages.commands import Transfer
from contracts.messages.events import Event, OutboxSettled, TransferReturned, TransferSent
from contracts.messages.steps import Acknowledgement, Credit, CreditRange, Probe, Resend
from contracts.postings import OUTBOX_MOVES
from contracts.rejections import Rejection
from writer.core.accounts.idempotency import Records, records_in
from writer.core.accounts.keys import InFlight, content_of, key_of
from writer.core.accounts.layer import AccountLayer
from writer.core.accounts.reservations import ReservationKind
from writer.core.accounts.shortfalls import debit_of
from writer.core.occupancy import Occupancy
from writer.core.resends import count_tick
from writer.core.rules import Awaits, AwaitsCapacity, AwaitsOutcome, Blocked, Outgoing, caller_name

_COLUMNS_MIN: Final = 16
"""Smaller ranges are sent as single credits, which share a journal frame with other messages."""
_ROW_BYTES: Final = 128
"""What a single transfer counts towards OUTBOX_BYTES_MAX, besides its memo."""


class _Row(Struct, frozen=True, array_like=True, gc=False, tag=0):
    """A single transfer in an outbox."""

    event: TransferSent
    payer: int
    key: bytes
    """Fingerprint of its idempotency key."""
    content: bytes
    """Fingerprint of its content."""
    sequence: int
    at_ms: int

    @property
    def receiver(self) -> int:
        return self.event.receiver

    @property
    def first_offset(self) -> int:
        return self.event.offset

    @property
    def end_offset(self) -> int:
        return self.event.offset + 1

    @property
    def size(self) -> int:
        return _ROW_BYTES + len(self.event.memo)

    def in_flight(self, _fingerprint: bytes) -> InFlight:
        return InFlight(self.content, self.receiver)


class Range(Struct, frozen=True, array_like=True, tag=1):
    """The transfers of one batch in an outbox. They stay until the last of them is settled."""

    receiver: int
    first_offset: int
    transfers: TransferBatch
    payer_column: bytes
    """Per transfer, the payer's account number, 64 bits."""
    sequence_column: bytes
    """Per transfer, the sequence of its debit, 64 bits."""
    record_column: bytes
    """Per transfer, its idempotency record without an outcome."""
    at_ms: int

    @property
    def end_offset(self) -> int:
        """The offset after its last transfer."""
        return self.first_offset + self.transfers.count

    @property
    def size(self) -> int:
        """Approximate size of its transfers in bytes."""
        return self.transfers.size

    @property
    def payers(self) -> Numbers:
        """`payer_column` as an array."""
        return np.frombuffer(self.payer_column, np.int64)

    @property
    def sequences(self) -> Numbers:
        """`sequence_column` as an array."""
        return np.frombuffer(self.sequence_column, np.int64)

    @property
    def records(self) -> Records:
        """`record_column` as an array."""
        return records_in(self.record_column)

    @property
    def amounts_minor(self) -> Numbers:
        """The amounts of its transfers as an array."""
        return np.frombuffer(self.transfers.amounts_minor, "<i8")

    def in_flight(self, fingerprint: bytes) -> InFlight:
        """Return the state of the key of one of its transfers."""
        records = self.records
        at = self.record_column.find(fingerprint)
        while at % records.itemsize:  # skip matches not aligned with a record
            at = self.record_column.find(fingerprint, at + 1)
        return InFlight(records["content"][at // records.itemsize].tobytes(), self.receiver)

    def select(self, offsets: list[int]) -> list[Transfer]:
        """Return the transfers at these offsets."""
        indexes = [offset - self.first_offset for offset in offsets]
        return commands_of(self.transfers, columns_of(self.transfers), indexes)


_Entry = _Row | Range


class _Outbox:
    """The unsettled transfers to one partition: those from offset `settled` up to `end`."""

    def __init__(self, settled: int = 0) -> None:
        self.settled = self.end = settled
        self.entries: deque[_Entry] = deque()
        self.size = 0
        self.returned: list[int] = []
        """Offsets that were returned, until the `OutboxSettled` in the same frame."""
        self.ticks = 0
        """Ticks since the last progress. Not derived from events, nor are the following fields."""
        self.is_probing = False
        self._oldest: dict[int, int] = {}
        """Payer → sequence of its oldest debit in the first `_indexed` entries. Built on demand."""
        self._indexed = 0
        self._occupancy = Occupancy(OUTBOX_TRANSFERS_MAX)
        """The ranges by first offset, weighted in transfers, or in rows' worth of bytes if more."""

    def append(self, entry: _Entry, caller: str) -> None:
        self.entries.append(entry)
        self.end = entry.end_offset
        size = entry.size
        self.size += size
        if isinstance(entry, Range):
            weight = max(entry.transfers.count, size // _ROW_BYTES)
            self._occupancy.add(entry.first_offset, caller, weight)

    def remove_first(self) -> None:
        entry = self.entries.popleft()
        self.size -= entry.size
        if isinstance(entry, Range):
            self._occupancy.remove(entry.first_offset)

    def extra_capacity(self, caller: str) -> int:
        return self._occupancy.weight_of_others(caller) // 3

    def advance(self, settled: int) -> None:
        self.settled, self.ticks, self.returned = settled, 0, []
        self._oldest, self._indexed = {}, 0

    def has_debit(self, payer: int, sequence: int) -> bool:
        for entry in islice(self.entries, self._indexed, None):
            if isinstance(entry, _Row):
                self._oldest.setdefault(entry.payer, entry.sequence)
                continue
            start = max(self.settled - entry.first_offset, 0)
            payers, firsts = np.unique(entry.payers[start:], return_index=True)
            sequences = entry.sequences[start:][firsts]
            for number, debited in zip(payers.tolist(), sequences.tolist(), strict=True):
                self._oldest.setdefault(number, debited)
        self._indexed = len(self.entries)
        return self._oldest.get(payer, sequence + 1) <= sequence


class Outboxes:
    """A partition's outboxes. They post to its accounts and end in its idempotency store."""

    def __init__(self, layer: AccountLayer, transfers_max: int) -> None:
        """`transfers_max` is the capacity of each outbox for a single caller."""
        assert transfers_max <= OUTBOX_TRANSFERS_MAX, "inboxes remember no more rejections"
        self._transfers_max = transfers_max
        self._number = layer.owners.partition
        self._layer = layer
        self._accounts = layer.accounts
        self._outcomes = layer.outcomes
        self._reservations = layer.reservations
        self._claims = layer.keys.claims
        self._outboxes: dict[int, _Outbox] = {}
        """Ordered by receiver, so that a restored partition sends what a replayed one would."""

    @property
    def started_at_ms(self) -> list[int]:
        """For each outbox that isn't empty, when its oldest transfer was debited, Unix ms."""
        return [outbox.entries[0].at_ms for outbox in self._outboxes.values() if outbox.entries]

    @property
    def stalled(self) -> list[int]:
        """The receivers whose outboxes are full, and don't drain.

        Nobody is turned away because one caller's batches keep a draining outbox full.
        """
        return [
            receiver
            for receiver, outbox in self._outboxes.items()
            if self._room(outbox, 0) <= 0 and outbox.ticks >= RESEND_TICKS
        ]

    def capacity(self, receiver: int, caller: str) -> int:
        """Return how many more transfers an outbox accepts from the caller with this name."""
        outbox = self._outboxes.get(receiver)
        if outbox is None:
            return self._transfers_max
        return self._room(outbox, min(outbox.extra_capacity(caller), self._transfers_max // 2))

    def _room(self, outbox: _Outbox, extra_count: int) -> int:
        if outbox.size >= OUTBOX_BYTES_MAX + extra_count * _ROW_BYTES:
            return 0
        return self._transfers_max + extra_count - (outbox.end - outbox.settled)

    def next_offset(self, receiver: int) -> int:
        """Return the offset of the next transfer to a partition."""
        outbox = self._outboxes.get(receiver)
        return 0 if outbox is None else outbox.end

    def unsettled(self, receiver: int) -> Iterator[tuple[int, int, Transfer | TransferSent]]:
        """Yield (offset, sequence of the debit, transfer) for all that an outbox holds."""
        if outbox := self._outboxes.get(receiver):
            yield from _transfers_at(outbox, deque(range(outbox.settled, outbox.end)))

    def keys_of(self, account_id: str) -> Iterator[IdempotencyKey]:
        """Yield the idempotency keys of an account's unsettled transfers."""
        payer = self._accounts.numbers[account_id]
        if not self._reservations.sent_minor[payer]:
            return
        for outbox in self._outboxes.values():
            for entry in outbox.entries:
                if isinstance(entry, Range):
                    offsets = np.flatnonzero(entry.payers == payer) + entry.first_offset
                    if wanted := offsets[offsets >= outbox.settled].tolist():
                        yield from map(key_of, entry.select(wanted))
                elif entry.payer == payer:
                    yield key_of(entry.event)

    # --- decide ---

    def decide_send(
        self, command: Transfer, receiver: int
    ) -> TransferSent | Rejection | Blocked | Awaits:
        """Decide a new transfer to a payee in another partition."""
        if self.capacity(receiver, caller_name(command)) <= 0:
            return AwaitsCapacity(receiver)
        if verdict := self._layer.checks.debit(debit_of(command), ReservationKind.POSTED_DEBIT):
            return verdict
        return TransferSent(
            *content_of(command), receiver, self.next_offset(receiver), command.memo
        )

    def decide_settlement(self, ack: Acknowledgement) -> list[Event]:
        """Return the events that settle an acknowledged range; none if it is stale or early."""
        outbox = self._outboxes.get(ack.receiver)
        if outbox is None or not ack.first_offset <= outbox.settled < ack.end_offset <= outbox.end:
            return []
        reasons = {offset: reason for offset, reason in ack.rejected if offset >= outbox.settled}
        events: list[Event] = [
            TransferReturned(
                *content_of(sent), ack.receiver, offset, sequence, reasons[offset], sent.memo
            )
            for offset, sequence, sent in _transfers_at(outbox, deque(reasons))
        ]
        return [*events, OutboxSettled(ack.receiver, ack.end_offset, ack.receiver_sequence)]

    # --- evolve ---

    def send(self, event: TransferSent, sequence: int, at_ms: int) -> None:
        """Debit the payer of a single transfer, and append the transfer to its outbox."""
        payer = self._accounts.numbers[event.from_account_id]
        self._reservations.post_sent(OUTBOX_MOVES[TransferSent], payer, event.amount_minor)
        key = self._outcomes.fingerprint(event.from_account_id, event.transaction_id)
        self.append(_Row(event, payer, key, self._outcomes.content(event), sequence, at_ms))

    def append(self, entry: _Entry, caller: str = "") -> None:
        """Append transfers whose payers were debited. `caller` names the sender of a range."""
        outbox = self._outboxes.get(entry.receiver)
        if outbox is None:
            outbox = self._add(entry.receiver, 0)
        assert entry.first_offset == outbox.end, "offsets have no gaps"
        self._index(outbox, entry, caller)

    def _add(self, receiver: int, settled: int) -> _Outbox:
        outbox = _Outbox(settled)
        self._outboxes = dict(sorted((self._outboxes | {receiver: outbox}).items()))
        self._reservations.outbox_debits.append(outbox)
        return outbox

    def _index(self, outbox: _Outbox, entry: _Entry, caller: str) -> None:
        outbox.append(entry, caller)
        if isinstance(entry, _Row):
            self._claims[entry.key] = entry
        else:
            keys = entry.records["key"][max(outbox.settled - entry.first_offset, 0) :]
            self._claims.update(dict.fromkeys(keys.tolist(), entry))

    def apply_return(self, event: TransferReturned, sequence: int) -> None:
        """Give the amount of a rejected credit back to its payer."""
        outbox = self._outboxes[event.receiver]
        previous = outbox.returned[-1] if outbox.returned else outbox.settled - 1
        assert previous < event.offset < outbox.end, "an unsettled transfer is returned once"
        outbox.returned.append(event.offset)
        payer = self._accounts.numbers[event.from_account_id]
        self._reservations.post_sent(OUTBOX_MOVES[TransferReturned], payer, event.amount_minor)
        self._reservations.shortfalls.resolved(payer, event.amount_minor)
        self._outcomes.insert(event, sequence, event.reason)

    def settle(self, event: OutboxSettled, sequence: int) -> None:
        """Remove a range from its outbox, and complete the transfers that were not returned."""
        shortfalls, sent_minor = self._reservations.shortfalls, self._reservations.sent_minor
        before = {payer: sent_minor[payer] for payer in shortfalls.payers}
        self._settle_entries(self._outboxes[event.receiver], event.end_offset, sequence)
        for payer, before_minor in before.items():
            if sent_minor[payer] != before_minor:
                shortfalls.resolved(payer)
        self._layer.woken += (AwaitsOutcome(event.receiver), AwaitsCapacity(event.receiver))

    def _settle_entries(self, outbox: _Outbox, end: int, sequence: int) -> None:
        assert outbox.settled < end <= outbox.end, "only what was sent is settled, and once"
        returned, entries = set(outbox.returned), outbox.entries
        assert max(returned, default=0) < end, "returns are settled in the same frame"
        while entries and (entry := entries[0]).first_offset < end:
            if isinstance(entry, Range):
                self._settle_range(outbox, entry, end, sequence)
                if entry.end_offset > end:
                    break
            else:
                del self._claims[entry.key]
                if entry.event.offset not in returned:
                    move = OUTBOX_MOVES[OutboxSettled]
                    self._reservations.post_sent(move, entry.payer, entry.event.amount_minor)
                    self._outcomes.put(entry.key, sequence, entry.content, None)
            outbox.remove_first()
        outbox.advance(end)

    def _settle_range(self, outbox: _Outbox, entry: Range, end: int, sequence: int) -> None:
        first = entry.first_offset
        rows: Numbers | slice = slice(max(outbox.settled - first, 0), end - first)
        deque(map(self._claims.pop, entry.records["key"][rows].tolist()), maxlen=0)
        if outbox.returned:
            returned = np.array(outbox.returned) - first
            rows = np.setdiff1d(np.arange(entry.transfers.count)[rows], returned)
        move = OUTBOX_MOVES[OutboxSettled]
        self._reservations.post_all_sent(move, entry.payers[rows], entry.amounts_minor[rows])
        self._outcomes.insert_settled(entry.records[rows], sequence)

    # --- messages ---

    def credits(self, entry: TransferSent | Range, first_offset: int = 0) -> list[Outgoing]:
        """Return the messages that carry transfers to their receiver, from an offset on."""
        sender, receiver = self._number, entry.receiver
        if isinstance(entry, TransferSent):
            credit = Credit(*content_of(entry), sender, entry.offset, entry.memo)
            return [Outgoing(receiver, credit)]
        if entry.transfers.count >= _COLUMNS_MIN:  # the receiver applies all of it or none
            return [Outgoing(receiver, CreditRange(sender, entry.first_offset, entry.transfers))]
        offsets = [*range(max(first_offset, entry.first_offset), entry.end_offset)]
        return [
            Outgoing(receiver, Credit(*content_of(sent), sender, offset, sent.memo))
            for offset, sent in zip(offsets, entry.select(offsets), strict=True)
        ]

    def probes(self, *, is_tick: bool) -> list[Outgoing]:
        """Return a probe for each outbox that isn't empty; on a tick, only for the overdue ones."""
        probes = []
        for receiver, outbox in self._outboxes.items():
            if outbox.entries and (not is_tick or count_tick(outbox)):
                outbox.is_probing = True
                probes.append(Outgoing(receiver, Probe(self._number, outbox.settled, outbox.end)))
        return probes

    def resend(self, request: Resend) -> list[Outgoing]:
        """Return the credits that a receiver lacks. Probes that piled up cause only one copy."""
        outbox = self._outboxes.get(request.receiver)
        if outbox is None or not outbox.is_probing or request.offset < outbox.settled:
            return []
        outbox.is_probing = False
        return [
            outgoing
            for entry in outbox.entries
            if entry.end_offset > request.offset
            for outgoing in self.credits(
                entry.event if isinstance(entry, _Row) else entry, request.offset
            )
        ]

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return a chunk of offsets, then lazily encoded chunks of the entries."""
        outboxes = self._outboxes.items()
        assert not any(outbox.returned for _, outbox in outboxes), "snapshots are between frames"
        chunks: list[object] = [[(to, box.settled, box.end) for to, box in outboxes]]
        for _, outbox in outboxes:
            entries = iter(outbox.entries)
            while chunk := list(islice(entries, 1_024)):
                chunks.append(chunk)
        return map(msgpack.encode, chunks)

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore the output of `dump_state`. Call `restore_reservations` after the accounts."""
        for receiver, settled, end in msgpack.decode(next(chunks), type=list[tuple[int, int, int]]):
            outbox = self._add(receiver, settled)
            while outbox.end < end:
                for entry in msgpack.decode(next(chunks), type=list[_Entry]):
                    self._index(outbox, entry, "")

    def restore_reservations(self) -> None:
        """Record what the transfers of a snapshot have set aside."""
        for outbox in self._outboxes.values():
            for entry in outbox.entries:
                if isinstance(entry, _Row):
                    self._reservations.sent_minor[entry.payer] += entry.event.amount_minor
                else:
                    rows = slice(max(outbox.settled - entry.first_offset, 0), None)
                    self._reservations.add_sent(entry.payers[rows], entry.amounts_minor[rows])


def _transfers_at(
    outbox: _Outbox, offsets: deque[int]
) -> Iterator[tuple[int, int, Transfer | TransferSent]]:
    """Yield (offset, sequence of the debit, transfer) for ascending unsettled offsets."""
    for entry in outbox.entries:
        if not offsets:
            return
        wanted = []
        while offsets and offsets[0] < entry.end_offset:
            wanted.append(offsets.popleft())
        if wanted and isinstance(entry, _Row):
            yield entry.first_offset, entry.sequence, entry.event
        elif wanted and isinstance(entry, Range):
            sequences = entry.sequences[np.array(wanted) - entry.first_offset].tolist()
            yield from zip(wanted, sequences, entry.select(wanted), strict=True)
