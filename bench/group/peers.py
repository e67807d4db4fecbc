"""The other groups and the proxies, as one partition sees them."""

import asyncio
import random
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import cycle
from typing import Final

import msgspec

from bench.group.load import CALLER, OVERDRAFT_MINOR, PARTITION, Load, process_id
from bench.group.services import Group
from bench.loads.accounts import CURRENCY
from bench.settings import BenchError
from contracts import subjects
from contracts.limits import COMMAND_FRAME_COMMANDS_MAX, WAIT_MS_MAX
from contracts.messages.batches import COMPLETED, SENT, sent_ranges
from contracts.messages.commands import Command, OpenAccount
from contracts.messages.events import AccountOpened, OutboxSettled
from contracts.messages.frames import (
    COMMAND_FRAME,
    EXPIRING_FRAME,
    STEP_FRAME,
    CommandFrame,
    DecidedBatch,
    EventFrame,
    ExpiringFrame,
    JournalFrame,
    StepFrame,
)
from contracts.messages.steps import Acknowledgement, Credit, CreditRange
from infra.broker.nats.wire import Client, Message
from writer.leadership.leases import LEASE_RENEWED_MS, LeaseMessage, Renewal

RESPONSE_S_MAX: Final = 0.1
"""A played partition takes a random time up to this for each of its steps."""
_STATUS_POLL_S: Final = 2.3
"""A proxy's pause between two polls, and its wait for the responses."""
_ACKNOWLEDGEMENT_NUMBERS: Final = 2**40
"""Frames of acknowledgements are numbered from here, beyond those of the credits."""


class Peers:
    """Sends a partition its share of each request, and acknowledges the credits that it sends."""

    def __init__(self, load: Load, writers: Client, proxies: Client) -> None:
        self._load = load
        self._shares = load.shares
        self._writers = writers
        self._proxies = proxies
        self._rng = random.Random(1)  # noqa: S311
        self._in_transit = defaultdict[int, deque[bytes]](deque)
        """By sender. Each sender's frames keep their order."""
        self._acknowledged = Counter[int]()
        """By peer, the offset up to which the partition has acknowledged its credits."""
        self._settled = Counter[int]()
        """By peer, the offset up to which the partition has settled its own outbox."""
        self._sent_ends: list[dict[int, int]] = []
        """For each decided request, the offsets in the outboxes at which it ends."""
        self._finished = 0
        self.opened_count = 0

    async def listen(self) -> None:
        for peer in self._load.peers:
            await self._writers.listen(subjects.step_subject(peer), self._receive_steps)
        await self._writers.flush()

    def send(self, number: int) -> None:
        """Send what a request causes."""
        share = self._shares[number]
        send_commands(self._proxies, PARTITION, share.batch_frame)
        for credits_ in share.credits:
            self._send_as(credits_.sender, credits_.step_frame)

    def note_stored(self, frame: JournalFrame) -> None:
        """Follow the partition's journal. Raise BenchError if a transfer has failed."""
        if isinstance(frame, DecidedBatch):
            outcomes = frame.outcomes
            if outcomes.stored or outcomes.codes.translate(None, bytes([COMPLETED, SENT])):
                raise BenchError("the writer has rejected or deferred transfers")
            ends = {peer: first + len(rows) for peer, first, rows in sent_ranges(outcomes)}
            self._sent_ends.append(ends)
        elif isinstance(frame, EventFrame):
            for event in frame.events:
                if isinstance(event, OutboxSettled):
                    self._settled[event.receiver] = event.end_offset
                elif isinstance(event, AccountOpened):
                    self.opened_count += 1

    def finished(self) -> int:
        """Return how many requests have had all debits settled, and all credits acknowledged."""
        for number in range(self._finished, len(self._sent_ends)):
            if not _reaches(self._settled, self._sent_ends[number]):
                break
            credit_ends = {each.sender: each.end_offset for each in self._shares[number].credits}
            if not _reaches(self._acknowledged, credit_ends):
                break
            self._finished += 1
        return self._finished

    def _receive_steps(self, message: Message) -> None:
        peer = int(message.subject.rpartition(".")[2])
        end_offset = 0
        for step in STEP_FRAME.decode(message.data).steps:
            if isinstance(step, Acknowledgement):
                if step.rejected:
                    raise BenchError(f"the writer has rejected credits: {step.rejected[0]}")
                self._acknowledged[peer] = step.end_offset
            elif isinstance(step, CreditRange):
                end_offset = step.first_offset + step.transfers.count
            elif isinstance(step, Credit):
                end_offset = step.offset + 1
        if end_offset:
            acknowledgement = Acknowledgement(peer, 0, end_offset, receiver_sequence=end_offset)
            number = _ACKNOWLEDGEMENT_NUMBERS + end_offset
            frame = StepFrame(process_id("writer", peer), number, [acknowledgement])
            self._send_as(peer, STEP_FRAME.encode(frame))

    def _send_as(self, peer: int, step_frame: bytes) -> None:
        self._in_transit[peer].append(step_frame)
        delay_s = self._rng.uniform(0, RESPONSE_S_MAX)
        asyncio.get_running_loop().call_later(delay_s, self._deliver, peer)

    def _deliver(self, peer: int) -> None:
        if self._writers.is_connected:
            self._writers.send(subjects.step_subject(PARTITION), self._in_transit[peer].popleft())


def _reaches(offsets: Counter[int], ends: Mapping[int, int]) -> bool:
    return all(offsets[peer] >= end for peer, end in ends.items())


def send_later(client: Client, delay_s: float, subject: str, data: bytes) -> None:
    """Send a message after a delay, unless the measurement has ended by then."""

    def send() -> None:
        if client.is_connected:
            client.send(subject, data)

    asyncio.get_running_loop().call_later(max(delay_s, 0), send)


def send_commands(proxies: Client, partition: int, frame: bytes) -> None:
    deadline_ms = time.time_ns() // 1_000_000 + WAIT_MS_MAX
    expiring = EXPIRING_FRAME.encode(ExpiringFrame(deadline_ms, frame))
    proxies.send(subjects.command_subject(partition), expiring)


def open_accounts(proxies: Client, partition: int, account_ids: Sequence[str]) -> None:
    """Queue the commands that open a partition's accounts, with a large overdraft limit."""
    for start in range(0, len(account_ids), COMMAND_FRAME_COMMANDS_MAX):
        commands: list[Command] = [
            OpenAccount(each, CURRENCY, OVERDRAFT_MINOR, caller=CALLER)
            for each in account_ids[start : start + COMMAND_FRAME_COMMANDS_MAX]
        ]
        frame = CommandFrame(f"proxy-opening-{partition}", start + 1, commands)
        send_commands(proxies, partition, COMMAND_FRAME.encode(frame))


def renew_leases(
    group: Group, writers: Client, *, leaders: Iterable[int], standbys: Iterable[int]
) -> None:
    """Keep renewing the leases of a leader and of a standby for these partitions."""
    renewals = [Renewal(frozenset([each]), {each: 1}, has_quorum=True) for each in leaders]
    renewals += [Renewal(frozenset([each]), {}, has_quorum=True) for each in standbys]
    leases = [LeaseMessage(process_id("writer", at), each) for at, each in enumerate(renewals)]
    messages = [
        Message(subjects.RENEWAL_SUBJECT, "", msgspec.json.encode(each), b"") for each in leases
    ]
    group.spawn(_repeat(writers, messages, LEASE_RENEWED_MS / 1_000))


def poll_status(group: Group, proxies: Client, role: str, proxy_count: int) -> None:
    """Keep asking a role for its status, as so many proxies do."""
    poll = Message(subjects.status_subject(role), subjects.response_subject("polls"), b"", b"")
    group.spawn(_repeat(proxies, [poll] * proxy_count, _STATUS_POLL_S))


async def _repeat(client: Client, messages: Sequence[Message], period_s: float) -> None:
    """Send each message once per period, evenly spread."""
    due_s = time.monotonic()
    for message in cycle(messages):
        client.send(message.subject, message.data, message.reply)
        due_s += period_s / len(messages)
        if (wait_s := due_s - time.monotonic()) > 0:
            await asyncio.sleep(wait_s)
