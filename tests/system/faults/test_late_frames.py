"""Fencing: a deposed writer's late frames may reach the journal, but every process ignores them."""

import asyncio
import os
import re
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import aiohttp
import pytest

from contracts.messages.commands import Transfer
from contracts.messages.events import TransferCompleted
from contracts.messages.frames import EVENT_FRAME, CommandFrame
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream, journal_subject
from ewallet.nats.permissions import Role
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import AppendRejectedError
from infra.storage.partition_store import history_folder
from simulation.checks.states import replay
from tests.support.connections import connected
from tests.system.bank import PATIENT, open_accounts
from tests.system.embedded_stack import Stack
from writer.core.machine import Machine, QueuedFrame

pytestmark = [pytest.mark.server, pytest.mark.faults]

STREAM: Final = journal_stream(0)
WRITERS: Final = 2
LIMIT: Final = "1000.00"
LATE_MINOR: Final = 490_00
"""Large enough that a program that applied two such payments would reject the next one."""
PAID: Final = 20
WAIT_S_MAX: Final = 60.0
"""Hang guard."""


def in_flight(machine: Machine, *transaction_ids: str) -> list[bytes]:
    """Return the next frames of a writer in this state, with transfers that only it knows."""
    frames = []
    for number, transaction_id in enumerate(transaction_ids, 1):
        transfer = Transfer("a", "b", LATE_MINOR, "USD", transaction_id)
        frame = CommandFrame("a proxy", number, [transfer])
        decision = machine.decide(
            [QueuedFrame(number, frame)], machine.tip.at_ms, defaultdict(bytes)
        )
        assert decision.data is not None
        assert isinstance(EVENT_FRAME.decode(decision.data).events[0], TransferCompleted)
        frames.append(decision.data)
    return frames


async def append_late(broker: NatsBroker, frames: list[bytes]) -> None:
    """Append frames, as if the sequence that their writer expects matched again."""
    for frame in frames:
        message = await broker.stored_message(STREAM, await append_at_the_end(broker, frame))
        assert message is not None
        assert message.data == frame


async def append_at_the_end(broker: NatsBroker, frame: bytes) -> int:
    """Append a frame at the end. Try again, because a new writer may open an epoch meanwhile."""
    async with asyncio.timeout(WAIT_S_MAX):
        while True:
            last = await broker.last_sequence(STREAM)
            with suppress(AppendRejectedError):
                subject = journal_subject(0)
                return await (await broker.append(subject, frame, expected_last_sequence=last))


async def replayed(broker: NatsBroker) -> Machine:
    """Return the state of a writer that has read the journal."""
    machine = Machine(0, SlotMap(1))
    last = await broker.last_sequence(STREAM)
    for sequence in range(1, last + 1):
        message = await broker.stored_message(STREAM, sequence)
        assert message is not None
        replay(machine, message.data)
    return machine


class Client:
    """Pays from a to b and records the balances in the responses."""

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self._session = session
        self.url = url
        self.paid = 0
        self._sequence = 0
        """The sequence of the last payment."""

    async def pay(self, transaction_id: str) -> None:
        """Make a transfer that must be new and must succeed."""
        transfer = {
            "from_account_id": "a",
            "to_account_id": "b",
            "amount": f"{PAID}.00",
            "currency": "USD",
            "transaction_id": transaction_id,
        }
        url = f"{self.url}/wallet/transfer"
        async with self._session.post(url, json=transfer, headers=PATIENT) as response:
            assert response.status == 201, await response.text()
            assert "Idempotent-Replayed" not in response.headers
            self._sequence = (await response.json())["sequence"]
        self.paid += 1

    async def check_read_model(self) -> None:
        """Check that current and historical balances match what this client received."""
        at = f"min_sequence={self._sequence}"
        for account_id, sign in (("a", "-"), ("b", "")):
            path = f"/wallet/accounts/{account_id}"
            shown = await self._get(f"{path}?{at}")
            assert shown["balance"] == f"{sign}{self.paid * PAID}.00"
            entries = (await self._get(f"{path}/entries?{at}"))["entries"]
            assert [entry["amount"] for entry in entries] == self.paid * [f"{PAID}.00"]

    async def until_dropped(self, frames: int) -> int:
        """Return the number of frames that the reader has dropped, when it is at least `frames`."""
        async with asyncio.timeout(WAIT_S_MAX):
            while True:
                (partition,) = (await self._get("/wallet/status"))["partitions"]
                dropped: int = sum(each["unchained_frames"] for each in partition["readers"])
                if dropped >= frames:
                    return dropped
                await asyncio.sleep(0.05)

    async def until_shared(self) -> None:
        """Wait until each writer leads one partition, so that no rebalancing opens an epoch."""
        async with asyncio.timeout(WAIT_S_MAX):
            while True:
                status = await self._get("/wallet/status")
                leaders = [each["writer"]["id"] for each in status["partitions"] if each["writer"]]
                leaders += [each["writer"] for each in status["coordinators"]]
                if len(set(leaders) - {None}) == WRITERS:
                    return
                await asyncio.sleep(0.05)

    async def _get(self, path: str) -> dict[str, Any]:
        async with self._session.get(f"{self.url}{path}") as response:
            assert response.status == 200
            found: dict[str, Any] = await response.json()
            return found


async def change_writers(stack: Stack, client: Client, name: str) -> None:
    """Kill the writers one at a time. Each successor resumes from the journal."""
    for number, pid in enumerate(stack.pids("writer")):
        os.kill(pid, 9)
        await client.pay(f"{name}-{number}")


async def until_snapshot(stack: Stack, client: Client, *, above: int) -> None:
    """Make transfers until every writer has a snapshot above a sequence."""

    def newest(log: Path) -> int:
        written = re.findall(r"Partition 0: snapshot at sequence (\d+) written", log.read_text())
        return max(map(int, written), default=0)

    logs = sorted((stack.data / "logs").glob("writer*.log"))
    assert len(logs) == WRITERS
    async with asyncio.timeout(WAIT_S_MAX):
        while min(map(newest, logs)) <= above:
            await client.pay(f"until-snapshot-{client.paid}")
            await asyncio.sleep(0.3)  # a slow disk must not cost more than the payer has


async def test_a_deposed_writers_late_frames_are_stored_and_ignored(stack: Stack) -> None:
    """Leaders, standbys, readers, snapshots and recovering writers all ignore them."""
    stack.configure(EWALLET_WRITERS=str(WRITERS), EWALLET_SNAPSHOT_EVENTS="4").start()
    async with aiohttp.ClientSession() as session:
        client = Client(session, stack.url)
        await open_accounts(stack.url, "ab", LIMIT)
        await client.pay("first")
        async with connected(stack.nats_url(Role.WRITER)) as broker:
            epoch = (await replayed(broker)).tip.epoch
            late = in_flight(await replayed(broker), "late-0", "late-1")
            later = in_flight(await replayed(broker), "late-2", "late-3")
            await change_writers(stack, client, "then")
            assert (await replayed(broker)).tip.epoch > epoch, "it is deposed"

            sequence = (await replayed(broker)).tip.sequence
            await append_late(broker, late)
            assert await client.until_dropped(2) == 2
            await client.pay("late-0")
            await change_writers(stack, client, "after-that")
            await client.check_read_model()

            await until_snapshot(stack, client, above=sequence)

            await client.until_shared()
            await append_late(broker, later)
            assert await client.until_dropped(4) == 4
        stack.kill_everything()
        client.url = stack.start().url
        await client.until_dropped(2)  # the first ones may be before its cursor
        await client.pay("late-2")
        await client.check_read_model()

        history_folder(stack.data, 0, "reader").rename(stack.data.parent / "lost")
        stack.kill("reader")  # the next one reads the whole journal
        await client.pay("with-a-new-history")
        await client.check_read_model()
    stack.stop()
    events = stack.events()
    completed = [event for event in events if isinstance(event, TransferCompleted)]
    assert len(completed) == client.paid
    assert LATE_MINOR not in {event.amount_minor for event in completed}
