"""A linearizability checker (Herlihy and Wing, 1990): all responses must fit one order.

Every response and entry states its partition and sequence, so the wallet itself claims an order and
there is no need to search for one. This module verifies that the claimed order:

- is a total order: no sequence occurs twice;
- explains every response: balances are the sums of the entries up to their sequence;
- respects real time: a response that preceded another request has the lower sequence.

Checking a partition takes O(n log n) time.

A read shows the state at the sequence that it reports. Unless it asked for a stale read, that must
be at least the highest sequence that any client had seen before.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate

from tests.e2e.clients.history import NEVER, History, Interval, Line, Read, Statement, Transfer

Step = tuple[float, float]


def violations(history: History) -> list[str]:
    """Return a message for each response that fits no order."""
    return [
        *(text for name, each in history.statements.items() for text in _sums(name, each)),
        *_movements(history),
        *(text for transfer in history.transfers.values() for text in _respond(history, transfer)),
        *(text for read in history.reads for text in _shown(history, read)),
        *(text for events in _events(history).values() for text in _real_time(events)),
        *_fresh_reads(history),
        *_no_foresight(history),
        *_rejections(history),
    ]


def stale_reads(history: History) -> list[Read]:
    """Return the plain reads that were older than an earlier response. They are allowed."""
    newest = _latest_seen(history)
    return [
        read
        for read in history.reads
        if read.demanded is None
        and read.sequence < _up_to(newest[read.partition], read.at.requested_s)
    ]


# --- statements ---


def _sums(account: str, statement: Statement) -> Iterator[str]:
    """Check that sequences rise, that balances are sums of the entries, and that limits hold."""
    balance_minor = last = 0
    for line in statement.lines:
        balance_minor += line.amount_minor
        if line.sequence <= last:
            yield f"{account}: entry {line.sequence} comes after {last}"
        if line.balance_minor != balance_minor:
            yield f"{account}: balance {line.balance_minor} at {line.sequence}, not {balance_minor}"
        if line.amount_minor < 0 and balance_minor < -statement.overdraft_minor:
            yield f"{account}: below its limit at {line.sequence}"
        last = line.sequence


def _movements(history: History) -> Iterator[str]:
    """Check that each completed transfer moved its amount once, and that nothing else did."""
    moved: dict[tuple[str, str], list[int]] = defaultdict(list)
    for account, statement in history.statements.items():
        for line in statement.lines:
            moved[account, line.transaction_id].append(line.amount_minor)
    for transfer in history.transfers.values():
        amount = transfer.amount_minor
        out = moved.pop((transfer.payer, transfer.transaction_id), [])
        into = moved.pop((transfer.payee, transfer.transaction_id), [])
        is_done, is_undone = (out, into) == ([-amount], [amount]), not sum(out) and not into
        reported = transfer.reported
        if not (is_done or (is_undone and out in ([], [-amount, amount]))):
            yield f"{transfer.name}: {amount} moved as {out} and {into}"
        elif reported is not None and reported.is_accepted != is_done:
            yield f"{transfer.name}: reported {reported}, but moved {out} and {into}"
    for name, amounts in moved.items():
        yield f"{name}: {amounts} was moved, but no client requested it"


# --- responses ---


def _balance_at(statement: Statement, sequence: int) -> int:
    at = bisect_right(statement.lines, sequence, key=_sequence)
    return statement.lines[at - 1].balance_minor if at else 0


def _sequence(line: Line) -> int:
    return line.sequence


def _respond(history: History, transfer: Transfer) -> Iterator[str]:
    """Check that the payer's balance in a response is that of the statement at this sequence."""
    reported = transfer.reported
    if reported is None or not reported.is_accepted:
        return
    statement = history.statements[transfer.payer]
    if reported.partition != statement.partition:
        yield f"{transfer.name}: reported partition {reported.partition}, not {statement.partition}"
    balance_minor = _balance_at(statement, reported.sequence)
    if balance_minor != reported.balance_minor:
        yield (
            f"{transfer.name}: reported {reported.balance_minor} at {reported.sequence},"
            f" not {balance_minor}"
        )


def _shown(history: History, read: Read) -> Iterator[str]:
    """Check that a read shows the account at its sequence, and is as new as demanded."""
    balance_minor = _balance_at(history.statements[read.account], read.sequence)
    if balance_minor != read.balance_minor:
        yield f"{read}: the balance at that sequence is {balance_minor}"
    if read.demanded is not None and read.sequence < read.demanded:
        yield f"{read}: older than was demanded"


# --- real time ---


class _Event:
    """Something that a transfer did at a sequence: its outcome, its debit or its credit."""

    def __init__(self, sequence: int, transfer: Transfer) -> None:
        self.sequence = sequence
        self.transfer = transfer

    @property
    def at(self) -> Interval:
        return self.transfer.at


def _events(history: History) -> dict[int, list[_Event]]:
    """Return the events of each partition in the order of their sequences."""
    by_id = {
        (account, transfer.transaction_id): transfer
        for transfer in history.transfers.values()
        for account in (transfer.payer, transfer.payee)
    }
    events: dict[int, list[_Event]] = defaultdict(list)
    for transfer in history.transfers.values():
        if transfer.reported is not None and transfer.reported.sequence > 0:
            events[transfer.reported.partition].append(_Event(transfer.reported.sequence, transfer))
    for account, statement in history.statements.items():
        for line in statement.lines:
            cause = by_id.get((account, line.transaction_id))
            if cause is not None:
                events[statement.partition].append(_Event(line.sequence, cause))
    for found in events.values():
        found.sort(key=lambda event: event.sequence)
    return events


def _real_time(events: list[_Event]) -> Iterator[str]:
    """Check that no two transfers share a sequence, and that later requests have higher ones."""
    latest = before = events[0]
    for event in events[1:]:
        if event.sequence == before.sequence and event.transfer is not before.transfer:
            yield f"{event.transfer.name} and {before.transfer.name} both at {event.sequence}"
        if event.at.responded_s < latest.at.requested_s:
            yield (
                f"{event.transfer.name} at {event.sequence} returned before {latest.transfer.name}"
                f" at {latest.sequence} was requested"
            )
        before = event
        latest = max(latest, event, key=lambda each: each.at.requested_s)


def _fresh_reads(history: History) -> Iterator[str]:
    """Check that a linearizable read reflects every earlier response of its partition."""
    newest = _latest_seen(history)
    for read in history.reads:
        known = _up_to(newest[read.partition], read.at.requested_s)
        if read.demanded is not None and read.sequence < known:
            yield f"{read}: a client had seen sequence {known} before this was requested"


def _no_foresight(history: History) -> Iterator[str]:
    """Check that no read shows a transfer that was requested after the read's response."""
    requested = {
        partition: _running_max([(event.sequence, event.at.requested_s) for event in events])
        for partition, events in _events(history).items()
    }
    for read in history.reads:
        if _up_to(requested.get(read.partition, []), read.sequence) > read.at.responded_s:
            yield f"{read}: shows what had not been requested"


def _latest_seen(history: History) -> dict[int, list[Step]]:
    """Return the highest sequence that clients had seen in each partition, over time.

    The response to a rejected transfer has no sequence. Its record does, but is read later.
    """
    reported: dict[int, list[Step]] = defaultdict(list)
    for transfer in history.transfers.values():
        outcome = transfer.reported
        if outcome is not None and outcome.is_accepted and transfer.at.responded_s < NEVER:
            reported[outcome.partition].append((transfer.at.responded_s, outcome.sequence))
    for read in history.reads:
        reported[read.partition].append((read.at.responded_s, read.sequence))
    return {partition: _running_max(steps) for partition, steps in reported.items()}


def _running_max(steps: list[Step]) -> list[Step]:
    """Return the steps in order, each with the running maximum of the second element."""
    steps = sorted(steps)
    highest = accumulate((second for _, second in steps), max)
    return [(first, most) for (first, _), most in zip(steps, highest, strict=True)]


def _up_to(steps: list[Step], first: float) -> float:
    at = bisect_right(steps, first, key=lambda step: step[0])
    return steps[at - 1][1] if at else 0


# --- rejections ---


def _rejections(history: History) -> Iterator[str]:
    """Check that payers really lacked money when a transfer was rejected for that."""
    newest = _latest_seen(history)
    by_payer: dict[str, list[Transfer]] = defaultdict(list)
    for transfer in history.transfers.values():
        by_payer[transfer.payer].append(transfer)
    for payer, transfers in by_payer.items():
        statement = history.statements[payer]
        for transfer in transfers:
            reported = transfer.reported
            if reported is None or reported.reason != "insufficient_funds" or reported.sequence < 0:
                continue
            known = _up_to(newest.get(reported.partition, []), transfer.at.requested_s)
            had_minor = _least(statement, int(known), reported.sequence) + statement.overdraft_minor
            if had_minor - _held_at_most(transfers, transfer) >= transfer.amount_minor:
                yield f"{transfer.name}: rejected at {reported.sequence}, but had {had_minor}"


def _least(statement: Statement, first: int, last: int) -> int:
    """Return the smallest balance between two sequences, in which a step may have been rejected."""
    start = bisect_right(statement.lines, first, key=_sequence)
    end = bisect_right(statement.lines, last, key=_sequence)
    within = [line.balance_minor for line in statement.lines[start:end]]
    return min([_balance_at(statement, first), *within])


def _held_at_most(transfers: list[Transfer], rejected: Transfer) -> int:
    """Return how much the payer's other transfers may have held at the same time."""
    return sum(
        other.amount_minor
        for other in transfers
        if other is not rejected
        and other.at.requested_s <= rejected.at.responded_s
        and other.at.responded_s >= rejected.at.requested_s
    )
