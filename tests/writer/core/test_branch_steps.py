"""Steps are sent once their events are durable, and resent until they have a response."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from contracts.coordination import Step
from contracts.limits import RESEND_TICKS, TICK_MS
from contracts.messages.commands import Command, OpenAccount, Transfer
from contracts.messages.events import (
    AccountOpened,
    CreditApplied,
    Event,
    OutboxSettled,
    StepTaken,
    TransferSent,
)
from contracts.messages.frames import EVENT_FRAME, STEP_FRAME, StepFrame
from contracts.messages.steps import Acknowledgement, Credit, Probe, Resend, TakeStep
from contracts.slot_map import SlotMap
from contracts.subjects import (
    command_subject,
)
from infra.broker.port import AppendTimeoutError
from simulation.broker.broker import MemoryBroker
from tests.writer.one_partition import DEADLINE_S, LoneLeadership, OnePartition
from tests.writer.running import PARTITIONS, WriterCluster
from writer.leadership.leadership import Leadership
from writer.service.leader import Leader
from writer.service.steps import StepSender

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def divided(tmp_path: Path) -> OnePartition:
    """A world of 2 partitions: bar and baz are in 0, whose writer runs, and foo is in 1."""
    return OnePartition(tmp_path, partition_count=2)


DIVIDED: list[Command] = [OpenAccount("bar", "USD", 100)]
CROSSING = Transfer("bar", "foo", 10, "USD", "t1")
CREDIT = TakeStep(Step.CREDIT, "foo", "bar", 10, "USD", "t1", 1)
"""A step of a transfer in the opposite direction."""


@asynccontextmanager
async def leading(
    world: OnePartition,
    name: str = "w",
    connection: MemoryBroker | None = None,
    kind: type[Leadership] = LoneLeadership,
) -> AsyncIterator[tuple[StepSender, Leader]]:
    """A leading writer with one account, and the step sender of its process."""
    async with world.writer(name, connection, kind=kind):
        await world.send(*DIVIDED)
        await world.until(AccountOpened, 1)
        assert world.steps is not None
        yield world.steps, world.leader


async def test_a_step_is_sent_once_its_event_is_durable_and_resent_until_it_has_a_response(
    divided: OnePartition,
) -> None:
    durable: list[int] = []
    requests = await divided.credits(durable)
    async with divided.writer():
        await divided.send(*DIVIDED, CROSSING)
        async with asyncio.timeout(DEADLINE_S):
            first, second = await requests.get(), await requests.get()
            assert (first, second) == (Credit("bar", "foo", 10, "USD", "t1", 0, 0), Probe(0, 0, 1))
            await divided.step(Resend(1, 0))
            assert await requests.get() == first
        assert durable[0] == 1
        await divided.step(Acknowledgement(1, 0, 1, 7))
        await divided.until(OutboxSettled, 1)


async def test_a_new_writer_resends_steps_that_have_no_response(divided: OnePartition) -> None:
    async with divided.writer("first"):
        await divided.send(*DIVIDED, CROSSING)
        await divided.until(TransferSent, 1)
    requests = await divided.credits([])
    async with divided.writer("second"), asyncio.timeout(DEADLINE_S):
        assert await requests.get() == Probe(0, 0, 1)


async def test_a_stall_produces_only_one_tick(
    divided: OnePartition, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the rules would time out partitions whose responses are still in the queue."""
    connection = divided.server.connect()
    requests = await divided.credits([])
    async with leading(divided, "w", connection), asyncio.timeout(DEADLINE_S):
        acknowledge = delay_acknowledgement(connection, monkeypatch)
        await divided.send(CROSSING)
        await divided.until(TransferSent, 1)
        await asyncio.sleep(2 * RESEND_TICKS * TICK_MS / 1_000)
        assert requests.empty(), "no step leaves before its event is durable"
        acknowledge.set()
        await requests.get()
        await asyncio.sleep(TICK_MS / 10_000)
        assert requests.empty()
        assert await requests.get() == Probe(0, 0, 1)


def delay_acknowledgement(
    connection: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> asyncio.Event:
    """Store the next frames and acknowledge them only after the event."""
    append, acknowledge = connection.append, asyncio.Event()

    async def tell(stored: asyncio.Future[int]) -> int:
        await acknowledge.wait()
        return await stored

    async def delay(subject: str, data: bytes, **options: Any) -> asyncio.Task[int]:
        stored = await append(subject, data, **options)
        return asyncio.create_task(tell(stored))

    monkeypatch.setattr(connection, "append", delay)
    return acknowledge


async def test_a_transfer_whose_step_was_lost_with_a_leader_still_finishes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The payer's partition resends it. Both partitions are led by the same process."""
    wallet, slots = WriterCluster(tmp_path), SlotMap(PARTITIONS)
    ids = [next(f"{n}" for n in count() if slots.partition_of(f"{n}") == each) for each in (0, 1)]
    lost: list[bytes] = []
    async with wallet.writer("a"):
        await wallet.until_even()
        connection = wallet.connections["a"]
        append = connection.append

        async def lose_first_credit(
            subject: str, data: bytes, **options: Any
        ) -> asyncio.Future[int]:
            events = EVENT_FRAME.decode(data).events
            if not lost and any(isinstance(event, CreditApplied) for event in events):
                lost.append(data)
                unknown = asyncio.get_running_loop().create_future()
                unknown.set_exception(AppendTimeoutError("no response"))
                return unknown
            return await append(subject, data, **options)

        monkeypatch.setattr(connection, "append", lose_first_credit)
        for partition, account_id in enumerate(ids):
            await wallet.command(partition, OpenAccount(account_id, "USD", 100))
        await wallet.command(0, Transfer(ids[0], ids[1], 10, "USD", "t1"))
        await wallet.until(lambda: any(isinstance(e, OutboxSettled) for e in wallet.events(0)))
    assert lost


def steps_taken(world: OnePartition) -> list[Event]:
    return [event for event in world.events() if isinstance(event, StepTaken)]


async def test_a_step_on_the_subject_of_commands_is_ignored(divided: OnePartition) -> None:
    """Proxies may publish there: a forged credit would make money."""
    forged = StepFrame("proxy", 1, [CREDIT])
    async with divided.writer():
        await divided.send(*DIVIDED)
        await divided.client.publish(command_subject(0), STEP_FRAME.encode(forged))
        await divided.send(OpenAccount("baz", "USD", 0))
        await divided.until(AccountOpened, 2)
    assert not steps_taken(divided)
