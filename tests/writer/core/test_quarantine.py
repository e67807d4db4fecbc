"""A passing error costs a writer a restart. A lasting one stops only its own partition."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from contracts.chain import genesis
from contracts.messages.events import JOURNAL_FORMAT, EpochOpened, Event, TransferCompleted
from contracts.messages.frames import EVENT_FRAME, HASH_BYTES, EventFrame, Source
from contracts.partitions import COORDINATOR
from contracts.subjects import journal_stream, journal_subject
from infra.broker.high_water_mark import HighWaterMarkFile, high_water_mark_path
from infra.broker.port import StoredMessage
from infra.recovery.quarantine import CRASHES_MAX
from infra.storage.partition_store import PartitionStore
from simulation.broker.broker import MemoryBroker
from tests.writer.running import ALL, WriterCluster
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES
from writer.core.machine import Decision, Machine

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def wallet(tmp_path: Path) -> WriterCluster:
    return WriterCluster(tmp_path)


def advance_high_water_mark(folder: Path, partition: int) -> None:
    """Advance a writer's high-water mark to a frame that the journal does not have."""
    high_water_mark = HighWaterMarkFile(high_water_mark_path(folder, partition, "writer"))
    high_water_mark.record(7, bytes(HASH_BYTES), 3)
    high_water_mark.close()


def led(wallet: WriterCluster) -> set[int]:
    return set(wallet.epochs())


@pytest.mark.parametrize("partition", [1, COORDINATOR])
async def test_a_high_water_mark_mismatch_quarantines_only_its_own_partition(
    wallet: WriterCluster, tmp_path: Path, partition: int
) -> None:
    advance_high_water_mark(tmp_path / "a", partition)
    async with wallet.writer("a") as a:
        await wallet.until(
            lambda: led(wallet) == {*ALL} - {partition} and a.quarantine.reasons != {}
        )
        assert a.quarantine.reasons.keys() == {partition}
        assert "events up to sequence 7" in a.quarantine.reasons[partition]
        for leadership in a.election.leaderships.values():
            await leadership.settled.wait()
        assert wallet.server.streams[journal_stream(partition)].messages == []


async def test_a_journal_that_triggers_a_bug_quarantines_only_its_own_partition(
    wallet: WriterCluster,
) -> None:
    events: list[Event] = [
        EpochOpened("writer", bytes(FINGERPRINT_KEY_BYTES), JOURNAL_FORMAT),
        TransferCompleted("nobody", "never-opened", 100, "USD", "t1"),
    ]
    frame = EventFrame(1, 1, genesis(2).hash, 0, [Source("", 0, 1, len(events))], events)
    await wallet.client.ensure_streams(len(ALL) - 1)
    wallet.server.publish(journal_subject(2), EVENT_FRAME.encode(frame))
    for _ in range(CRASHES_MAX):
        async with wallet.writer("a", may_abort=True):
            assert repr(await wallet.abort_error("a")) == "KeyError('nobody')"
    async with wallet.writer("a") as a:
        await wallet.until(lambda: led(wallet) == {*ALL} - {2} and a.quarantine.reasons != {})
        assert "KeyError" in a.quarantine.reasons[2]


async def test_a_command_that_triggers_a_bug_quarantines_only_its_own_partition_until_a_restart(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    decide = Machine.decide

    def fail_on_commands(machine: Machine, *arguments: Any) -> Decision:
        if arguments[0] and arguments[0][0].frame.sender_id == "proxy":
            raise KeyError("poison")
        return decide(machine, *arguments)

    monkeypatch.setattr(Machine, "decide", fail_on_commands)
    for _ in range(CRASHES_MAX):
        async with wallet.writer("a", may_abort=True):
            await wallet.open_account(1)
            assert isinstance(await wallet.abort_error("a"), KeyError)
    async with wallet.writer("a") as a:
        await wallet.until(lambda: led(wallet) == {*ALL} - {1} and a.quarantine.reasons != {})
        await a.leave()

    monkeypatch.undo()
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL})


async def test_a_snapshot_that_runs_out_of_memory_costs_a_restart(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_out_of_memory(*_arguments: object) -> None:
        raise MemoryError

    wallet.snapshot_events = 1
    async with wallet.writer("a", may_abort=True):
        await wallet.until(lambda: led(wallet) == {*ALL})
        monkeypatch.setattr(PartitionStore, "store", run_out_of_memory)
        await wallet.open_account(1)
        assert isinstance(await wallet.abort_error("a"), MemoryError)

    monkeypatch.undo()
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL})


async def test_an_unbalanced_state_is_never_stored_and_a_restart_cures_it(
    wallet: WriterCluster,
) -> None:
    wallet.snapshot_events = 1
    async with wallet.writer("a", may_abort=True) as a:
        await wallet.until(lambda: led(wallet) == {*ALL})
        (writer,) = (each for each in a.all_partitions if each.partition == 1)
        assert writer.leader is not None
        writer.leader.machine.partition.accounts.in_transit_minor["USD"] = 5
        await wallet.open_account(1)
        assert "money was made or lost" in str(await wallet.abort_error("a"))
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL})


async def test_an_unresponsive_journal_blocks_no_other_partition(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet.snapshot_events = 1
    async with wallet.writer("a") as a:
        for partition in range(len(ALL) - 1):
            await wallet.open_account(partition)
        await wallet.until(
            lambda: all(each.snapshots.written_sequence for each in a.all_partitions[:-1])
        )
    stored_message = MemoryBroker.stored_message

    async def hang_on_one_journal(
        broker: MemoryBroker, stream: str, sequence: int
    ) -> StoredMessage | None:
        if stream == journal_stream(0):
            await asyncio.Event().wait()
        return await stored_message(broker, stream, sequence)

    monkeypatch.setattr(MemoryBroker, "stored_message", hang_on_one_journal)
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL} - {0})


async def test_a_partition_that_one_writer_quarantines_is_led_by_another(
    wallet: WriterCluster, tmp_path: Path
) -> None:
    advance_high_water_mark(tmp_path / "a", 1)
    async with wallet.writer("a") as a:
        await wallet.until(lambda: 1 in a.quarantine.reasons)
        async with wallet.writer("b") as b:
            await wallet.until(lambda: led(wallet) == {*ALL})
            assert any(each.partition == 1 and each.leader is not None for each in b.all_partitions)


async def test_a_lost_journal_is_not_recreated(wallet: WriterCluster) -> None:
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL})
    wallet.server.lose_stream(journal_stream(1))
    async with wallet.writer("b") as b:
        await wallet.until(lambda: led(wallet) == {*ALL} - {1} and b.quarantine.reasons != {})
        assert journal_stream(1) not in wallet.server.streams
