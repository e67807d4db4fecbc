"""The transactional outbox: transfers that were debited here and are not settled yet.

    debit, append ── Credit or CreditRange ──▶ the receiver's inbox applies them in offset order
    return, settle ◀── Acknowledgement ───────┘

There is one outbox per receiving partition, derived from the journal. Each transfer is sent once,
when its debit is durable. If nothing settles for a while, or a new epoch begins, a small `Probe`
asks the receiver what it is missing, so a leaderless partition's queue doesn't fill with copies.

Callers share an outbox by the rule of `occupancy`, which comes to this: a caller may exceed the
capacity by a third of what the others hold. Only batches can outrun the receiver, so only they are
attributed to a caller. Single transfers count against everyone.

An outbox is a queue of entries: a `_Row` for a single transfer, or a `Range` for those of a batch.
Each transfer has the next offset, and its idempotency key is in flight until it is settled. A
settlement may end inside a range, so the first entry may still list some settled transfers.

Source: Richardson, "Microservices Patterns" (2018), section 3.3.7.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice, repeat
from typing import Final

import numpy as np
from msgspec import Struct, msgpack

from contracts.arrays import Numbers
from contracts.identifiers import IdempotencyKey
from contracts.limits import OUTBOX_BYTES_MAX, OUTBOX_TRANSFERS_MAX, RESEND_TICKS
from contracts.messages.batches import AMOUNT_DTYPE, TransferBatch, columns_of, commands_of
from contracts.messages.commands import Transfer
from contracts.messages.events import Event, OutboxSettled, TransferReturned, TransferSent
from contracts.messages.steps import Acknowledgement, Credit, CreditRange, Probe, Resend
from contracts.postings import OUTBOX_MOVES
from contracts.rejections import Rejection
from writer.core.accounts.idempotency import RECORD_BYTES, Records, records_in
from writer.core.accounts.keys import Claim, InFlight, content_of, key_of
from writer.core.accounts.layer import AccountLayer
from writer.core.accounts.reservations import ReservationKind
from writer.core.accounts.shortfalls import debit_of
from writer.core.occupancy import Occupancy
from writer.core.resends import count_tick
from writer.core.rules import Awaits, AwaitsCapacity, AwaitsOutcome, Blocked, Outgoing, caller_name

RANGE_CREDITS_MIN: Final = 16
"""Smaller ranges are sent as single credits, which share a journal frame with other messages."""
_ROW_BYTES: Final = 128
"""What a single transfer counts towards OUTBOX_BYTES_MAX, besides its memo."""
_CHUNK_ENTRIES: Final = 1_024
"""Entries per chunk of a snapshot."""


class _Row(Struct, frozen=True, array_like=True, gc=False, tag=0):
    """A single transfer in an outbox."""

    event: TransferSent
    payer: int
    """The payer's account number."""
    key: bytes
    """Fingerprint of its idempotency key."""
    content: bytes
    """Fingerprint of its content."""
    sequence: int
    """The sequence of its debit."""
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
    """The transfers of one batch in an outbox. They stay until the last of them is settled.

    Row n of each column is the transfer with the first offset plus n. The columns are bytes, so
    that a snapshot can store them as they are.
    """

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
        return np.frombuffer(self.transfers.amounts_minor, AMOUNT_DTYPE)

    def in_flight(self, fingerprint: bytes) -> InFlight:
        """Return the state of the key of one of its transfers."""
        row = _row_starting_with(fingerprint, self.record_column, RECORD_BYTES)
        content = self.records["content"][row]
        return InFlight(content.tobytes(), self.receiver)

    def first_row_from(self, offset: int) -> int:
        """Return the row of the transfer at an offset; 0 if the offset precedes the range."""
        return max(offset - self.first_offset, 0)

    def select(self, offsets: list[int]) -> list[Transfer]:
        """Return the transfers at these offsets."""
        rows = [offset - self.first_offset for offset in offsets]
        return commands_of(self.transfers, columns_of(self.transfers), rows)


_Entry = _Row | Range


class _Settled(Struct, frozen=True, gc=False):
    """Settled transfers of a range that await `Outboxes.complete_settled`. See `Range`."""

    payer_column: bytes
    amount_column: bytes
    record_column: bytes
    sequence: int
    """The sequence of their settlement."""


class _Outbox:
    """The unsettled transfers to one partition: those from offset `settled` up to `end`."""

    def __init__(self, settled: int = 0) -> None:
        self.settled = settled
        """The offset of the oldest unsettled transfer."""
        self.end = settled
        """The offset that the next transfer gets."""
        self.entries: deque[_Entry] = deque()
        self.size = 0
        """Approximate size of the entries in bytes."""
        self.returned: list[int] = []
        """Offsets that were returned, until the `OutboxSettled` in the same frame."""

        # The remaining attributes are not derived from events.
        self.ticks = 0
        """Ticks since the last settlement."""
        self.is_probing = False
        """Whether a probe was sent since the last resend, so that a `Resend` is honoured."""
        self._oldest: dict[int, int] = {}
        """Payer → sequence of its oldest debit in the first `_indexed` entries. Built on demand."""
        self._indexed = 0
        self._occupancy = Occupancy(OUTBOX_TRANSFERS_MAX)
        """Which caller sent each range, by its first offset."""

    def append(self, entry: _Entry, caller: str) -> None:
        self.entries.append(entry)
        self.end = entry.end_offset
        size = entry.size
        self.size += size
        if isinstance(entry, Range):
            # A range with large memos weighs as much as the single transfers that its bytes equal.
            weight = max(entry.transfers.count, size // _ROW_BYTES)
            self._occupancy.add(entry.first_offset, caller, weight)

    def remove_first(self) -> None:
        entry = self.entries.popleft()
        self.size -= entry.size
        if isinstance(entry, Range):
            self._occupancy.remove(entry.first_offset)

    def extra_capacity(self, caller: str) -> int:
        """Return by how much a caller may exceed the capacity: a third of what the others hold."""
        return self._occupancy.weight_of_others(caller) // 3

    def advance(self, settled: int) -> None:
        """Note that all transfers before an offset are settled."""
        self.settled = settled
        self.ticks = 0
        self.returned = []
        # Any payer's oldest debit may be among the settled ones, so the index starts afresh.
        self._oldest = {}
        self._indexed = 0

    def has_debit(self, payer: int, sequence: int) -> bool:
        """Return whether an account has an unsettled debit here at or before a sequence."""
        self._index_new_entries()
        oldest_sequence = self._oldest.get(payer)
        return oldest_sequence is not None and oldest_sequence <= sequence

    def _index_new_entries(self) -> None:
        """Extend `_oldest` to all entries. They are in order, so a payer's first debit stays."""
        for entry in islice(self.entries, self._indexed, None):
            if isinstance(entry, _Row):
                self._oldest.setdefault(entry.payer, entry.sequence)
                continue
            start = entry.first_row_from(self.settled)
            for payer, sequence in _first_debits(entry.payers[start:], entry.sequences[start:]):
                self._oldest.setdefault(payer, sequence)
        self._indexed = len(self.entries)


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
        """The keys in flight. The entry that holds a transfer is the claim of its key."""
        self._outboxes: dict[int, _Outbox] = {}
        """Ordered by receiver, so that a restored partition sends what a replayed one would."""
        self._settled: list[_Settled] = []

    @property
    def started_at_ms(self) -> list[int]:
        """For each outbox that isn't empty, when its oldest transfer was debited, Unix ms."""
        return [outbox.entries[0].at_ms for outbox in self._outboxes.values() if outbox.entries]

    @property
    def stalled(self) -> list[int]:
        """The receivers whose outboxes are full, and don't drain.

        One caller's batches may keep an outbox full while it drains. Such an outbox is not listed,
        so that other callers are not turned away.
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
        # All callers together get at most 1.5 times the capacity, which is what an inbox remembers.
        extra_count = min(outbox.extra_capacity(caller), self._transfers_max // 2)
        return self._room(outbox, extra_count)

    def _room(self, outbox: _Outbox, extra_count: int) -> int:
        """Return how many more transfers fit if the limits are raised by `extra_count` transfers.

        The result is negative if the outbox already holds more.
        """
        if outbox.size >= OUTBOX_BYTES_MAX + extra_count * _ROW_BYTES:
            return 0
        unsettled_count = outbox.end - outbox.settled
        return self._transfers_max + extra_count - unsettled_count

    def next_offset(self, receiver: int) -> int:
        """Return the offset of the next transfer to a partition."""
        outbox = self._outboxes.get(receiver)
        return 0 if outbox is None else outbox.end

    def unsettled(self, receiver: int) -> Iterator[tuple[int, int, Transfer | TransferSent]]:
        """Yield (offset, sequence of the debit, transfer) for all that an outbox holds."""
        if outbox := self._outboxes.get(receiver):
            yield from _transfers_at(outbox, range(outbox.settled, outbox.end))

    def keys_of(self, account_id: str) -> Iterator[IdempotencyKey]:
        """Yield the idempotency keys of an account's unsettled transfers."""
        payer = self._accounts.numbers[account_id]
        if not self._reservations.sent_minor[payer]:
            return
        for outbox in self._outboxes.values():
            for entry in outbox.entries:
                if isinstance(entry, Range):
                    offsets = np.flatnonzero(entry.payers == payer) + entry.first_offset
                    unsettled_offsets = offsets[offsets >= outbox.settled].tolist()
                    if unsettled_offsets:
                        yield from map(key_of, entry.select(unsettled_offsets))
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
        if outbox is None:
            return []
        # The range must include the oldest unsettled transfer, and only transfers that were sent.
        if not ack.first_offset <= outbox.settled < ack.end_offset <= outbox.end:
            return []

        # First return the money of each rejected credit, and then settle the whole range.
        reasons = {offset: reason for offset, reason in ack.rejected if offset >= outbox.settled}
        events: list[Event] = []
        for offset, debit_sequence, sent in _transfers_at(outbox, reasons.keys()):
            returned = TransferReturned(
                *content_of(sent), ack.receiver, offset, debit_sequence, reasons[offset], sent.memo
            )
            events.append(returned)
        events.append(OutboxSettled(ack.receiver, ack.end_offset, ack.receiver_sequence))
        return events

    # --- evolve ---

    def send(self, event: TransferSent, sequence: int, at_ms: int) -> None:
        """Debit the payer of a single transfer, and append the transfer to its outbox."""
        payer = self._accounts.numbers[event.from_account_id]
        self._reservations.post_sent(OUTBOX_MOVES[TransferSent], payer, event.amount_minor)
        key = self._outcomes.fingerprint(event.from_account_id, event.transaction_id)
        content = self._outcomes.content(event)
        self.append(_Row(event, payer, key, content, sequence, at_ms))

    def append(self, entry: _Entry, caller: str = "") -> None:
        """Append transfers whose payers were debited. `caller` names the sender of a range."""
        outbox = self._outboxes.get(entry.receiver)
        if outbox is None:
            outbox = self._create_outbox(entry.receiver, settled=0)
        assert entry.first_offset == outbox.end, "offsets have no gaps"
        self._append_and_claim(outbox, entry, caller)

    def _create_outbox(self, receiver: int, settled: int) -> _Outbox:
        outbox = _Outbox(settled)
        unordered = self._outboxes | {receiver: outbox}
        self._outboxes = dict(sorted(unordered.items()))
        self._reservations.outbox_debits.append(outbox)
        return outbox

    def _append_and_claim(self, outbox: _Outbox, entry: _Entry, caller: str) -> None:
        """Append an entry, and put the keys of its unsettled transfers in flight."""
        outbox.append(entry, caller)
        if isinstance(entry, _Row):
            self._claims[entry.key] = entry
        else:
            start = entry.first_row_from(outbox.settled)  # a snapshot's range may be partly settled
            keys = entry.records["key"][start:]
            self._claims.update(zip(keys.tolist(), repeat(entry)))

    def apply_return(self, event: TransferReturned, sequence: int) -> None:
        """Give the amount of a rejected credit back to its payer."""
        outbox = self._outboxes[event.receiver]
        # Returns come in ascending order of offsets.
        previous_offset = outbox.returned[-1] if outbox.returned else outbox.settled - 1
        assert previous_offset < event.offset < outbox.end, "an unsettled transfer is returned once"
        outbox.returned.append(event.offset)
        payer = self._accounts.numbers[event.from_account_id]
        self._reservations.post_sent(OUTBOX_MOVES[TransferReturned], payer, event.amount_minor)
        self._reservations.shortfalls.resolved(payer, event.amount_minor)
        self._outcomes.insert(event, sequence, event.reason)

    def settle(self, event: OutboxSettled, sequence: int) -> None:
        """Remove a range from its outbox, and complete the transfers that were not returned.

        Call `complete_settled` before anything but another settlement or its returns.
        """
        shortfalls = self._reservations.shortfalls
        sent_minor = self._reservations.sent_minor
        sent_before = {payer: sent_minor[payer] for payer in shortfalls.payers}
        self._settle_entries(self._outboxes[event.receiver], event.end_offset, sequence)
        if sent_before:
            self.complete_settled()  # which updates `sent_minor`

        # Wake what waited for this settlement: the debits of payers whose money is now gone for
        # good, duplicates of the settled transfers, and transfers that found the outbox full.
        for payer, before_minor in sent_before.items():
            if sent_minor[payer] != before_minor:
                shortfalls.resolved(payer)
        self._layer.woken += (AwaitsOutcome(event.receiver), AwaitsCapacity(event.receiver))

    def complete_settled(self) -> None:
        """Give the settled transfers of batches their postings and their idempotency records.

        With many partitions, each settlement has few transfers, so this is done for many at once.
        """
        settled = self._settled
        if not settled:
            return
        self._settled = []
        payers = np.frombuffer(b"".join([part.payer_column for part in settled]), np.int64)
        amounts = np.frombuffer(b"".join([part.amount_column for part in settled]), AMOUNT_DTYPE)
        # This only releases headroom and changes no posted balance, so the currencies may differ.
        self._reservations.post_all_sent(OUTBOX_MOVES[OutboxSettled], payers, amounts)

        records = records_in(bytearray().join([part.record_column for part in settled]))
        counts = [len(part.record_column) // RECORD_BYTES for part in settled]
        sequences = np.array([part.sequence for part in settled]).repeat(counts)
        self._outcomes.insert_settled(records, sequences)

    def _settle_entries(self, outbox: _Outbox, end: int, sequence: int) -> None:
        """Settle the transfers before the offset `end`, and remove the entries that are finished.

        Every such transfer's key stops being in flight. A returned transfer already has its
        postings and its record from `apply_return`. A single transfer gets them here, and those of
        a range in `complete_settled`.
        """
        assert outbox.settled < end <= outbox.end, "only what was sent is settled, and once"
        returned = set(outbox.returned)
        assert max(returned, default=0) < end, "returns are settled in the same frame"
        entries = outbox.entries
        while entries and entries[0].first_offset < end:
            entry = entries[0]
            if isinstance(entry, Range):
                self._settle_range(outbox, entry, end, sequence)
                if entry.end_offset > end:  # the range stays, for its remaining transfers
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
        """Settle a range's unsettled transfers before the offset `end`, all at once."""
        settling = slice(entry.first_row_from(outbox.settled), end - entry.first_offset)
        records = entry.records
        _remove_all(self._claims, records["key"][settling].tolist())

        completed: Numbers | slice = settling  # the rows to complete; a slice copies nothing
        if outbox.returned:
            all_rows = np.arange(entry.transfers.count)
            # Returns of other entries give rows outside this range, which match nothing.
            returned_rows = np.array(outbox.returned) - entry.first_offset
            completed = np.setdiff1d(all_rows[settling], returned_rows)
        settled = _Settled(
            payer_column=entry.payers[completed].tobytes(),
            amount_column=entry.amounts_minor[completed].tobytes(),
            record_column=records[completed].tobytes(),
            sequence=sequence,
        )
        self._settled.append(settled)

    # --- messages ---

    def credits(self, entry: TransferSent | Range, first_offset: int = 0) -> list[Outgoing]:
        """Return the messages that carry transfers to their receiver, from an offset on."""
        sender = self._number
        receiver = entry.receiver
        if isinstance(entry, TransferSent):
            credit = Credit(*content_of(entry), sender, entry.offset, entry.memo)
            return [Outgoing(receiver, credit)]
        if entry.transfers.count >= RANGE_CREDITS_MIN:
            # The receiver applies all of such a range or none, so it never lacks only a part.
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
            if not outbox.entries:
                continue
            if is_tick:
                is_overdue = count_tick(outbox)
                if not is_overdue:
                    continue
            outbox.is_probing = True
            probes.append(Outgoing(receiver, Probe(self._number, outbox.settled, outbox.end)))
        return probes

    def resend(self, request: Resend) -> list[Outgoing]:
        """Return the credits that a receiver lacks. Probes that piled up cause only one copy."""
        outbox = self._outboxes.get(request.receiver)
        if outbox is None or not outbox.is_probing or request.offset < outbox.settled:
            return []
        outbox.is_probing = False
        outgoing: list[Outgoing] = []
        for entry in outbox.entries:
            if entry.end_offset > request.offset:
                transfers = entry.event if isinstance(entry, _Row) else entry
                outgoing += self.credits(transfers, request.offset)
        return outgoing

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return a chunk of offsets, then lazily encoded chunks of the entries."""
        outboxes = self._outboxes.items()
        assert not any(outbox.returned for _, outbox in outboxes), "snapshots are between frames"
        assert not self._settled, "snapshots are between frames"
        offsets = [(receiver, outbox.settled, outbox.end) for receiver, outbox in outboxes]
        chunks: list[object] = [offsets]
        for _, outbox in outboxes:
            entries = iter(outbox.entries)
            while chunk := list(islice(entries, _CHUNK_ENTRIES)):
                chunks.append(chunk)
        return map(msgpack.encode, chunks)

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore the output of `dump_state`. Call `restore_reservations` after the accounts."""
        offsets = msgpack.decode(next(chunks), type=list[tuple[int, int, int]])
        for receiver, settled, end in offsets:
            outbox = self._create_outbox(receiver, settled)
            while outbox.end < end:
                for entry in msgpack.decode(next(chunks), type=list[_Entry]):
                    self._append_and_claim(outbox, entry, caller="")  # snapshots store no callers

    def restore_reservations(self) -> None:
        """Record what the transfers of a snapshot have set aside."""
        for outbox in self._outboxes.values():
            for entry in outbox.entries:
                if isinstance(entry, _Row):
                    self._reservations.sent_minor[entry.payer] += entry.event.amount_minor
                else:
                    start = entry.first_row_from(outbox.settled)
                    self._reservations.add_sent(entry.payers[start:], entry.amounts_minor[start:])


def _transfers_at(
    outbox: _Outbox, offsets: Iterable[int]
) -> Iterator[tuple[int, int, Transfer | TransferSent]]:
    """Yield (offset, sequence of the debit, transfer) for ascending unsettled offsets."""
    remaining = deque(offsets)
    for entry in outbox.entries:
        if not remaining:
            return
        in_entry = []
        while remaining and remaining[0] < entry.end_offset:
            in_entry.append(remaining.popleft())
        if not in_entry:
            continue
        if isinstance(entry, _Row):
            yield entry.first_offset, entry.sequence, entry.event
        else:
            rows = np.array(in_entry) - entry.first_offset
            sequences = entry.sequences[rows].tolist()
            yield from zip(in_entry, sequences, entry.select(in_entry), strict=True)


def _first_debits(payers: Numbers, sequences: Numbers) -> Iterator[tuple[int, int]]:
    """Yield each payer once, with the sequence of its first row.

    >>> list(_first_debits(np.array([7, 3, 7]), np.array([10, 11, 12])))
    [(3, 11), (7, 10)]
    """
    distinct_payers, first_rows = np.unique(payers, return_index=True)
    return zip(distinct_payers.tolist(), sequences[first_rows].tolist(), strict=True)


def _row_starting_with(prefix: bytes, column: bytes, row_bytes: int) -> int:
    """Return the first row of a column that starts with a prefix. There must be one.

    >>> _row_starting_with(b"ab", b"xab" + b"aby" + b"cdz", row_bytes=3)
    1
    """
    position = column.find(prefix)
    while position % row_bytes:  # a match that begins inside a row doesn't count
        position = column.find(prefix, position + 1)
    return position // row_bytes


def _remove_all(claims: dict[bytes, Claim], keys: list[bytes]) -> None:
    """Do `del claims[key]` for each key, without a loop in Python."""
    deque(map(claims.pop, keys), maxlen=0)  # a deque without room only exhausts the iterator
