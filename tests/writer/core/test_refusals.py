"""One party that can't be led leaves the others of its process running."""

import asyncio
from pathlib import Path

import pytest

from broker.memory.broker import MemoryBroker
from broker.port import StoredMessage
from broker.witness import Witness, witness_path
from contracts.chain import genesis
from contracts.messages.events import EpochOpened, Event, TransferCompleted
from contracts.messages.frames import EVENT_FRAME, HASH_BYTES, EventFrame, Source
from contracts.parties import COORDINATOR
from contracts.subjects import journal_stream, journal_subject
from tests.writer.running import ALL, Wallet
from writer.core.fingerprints import FINGERPRINT_KEY_BYTES

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def wallet(tmp_path: Path) -> Wallet:
    return Wallet(tmp_path)


def witness_more(folder: Path, party: int) -> None:
    """Let a writer remember a frame that its party's journal does not have."""
    witness = Witness(witness_path(folder, party, "writer"))
    witness.record(7, bytes(HASH_BYTES), 3)
    witness.close()


def led(wallet: Wallet) -> set[int]:
    return set(wallet.epochs())


@pytest.mark.parametrize("party", [1, COORDINATOR])
async def test_a_journal_at_odds_with_its_witness_stops_its_own_party_only(
    wallet: Wallet, tmp_path: Path, party: int
) -> None:
    witness_more(tmp_path / "a", party)
    async with wallet.writer("a") as a:
        await wallet.until(lambda: led(wallet) == {*ALL} - {party} and a.refusals.reasons != {})
        assert a.refusals.reasons.keys() == {party}
        assert "events up to sequence 7" in a.refusals.reasons[party]
        for mandate in a.leading.mandates.values():
            await mandate.settled.wait()
        assert wallet.server.streams[journal_stream(party)].messages == []


async def test_a_history_that_sets_off_a_bug_stops_its_own_partition_only(wallet: Wallet) -> None:
    events: list[Event] = [
        EpochOpened("writer", bytes(FINGERPRINT_KEY_BYTES)),
        TransferCompleted("nobody", "never-opened", 100, "USD", "t1"),
    ]
    frame = EventFrame(1, 1, genesis(2).hash, 0, [Source("", 0, 1, len(events))], events)
    await wallet.client.provide_streams(len(ALL) - 1)
    wallet.server.publish(journal_subject(2), EVENT_FRAME.encode(frame))
    async with wallet.writer("a") as a:
        await wallet.until(lambda: led(wallet) == {*ALL} - {2} and a.refusals.reasons != {})
        assert "KeyError('nobody')" in a.refusals.reasons[2]


async def test_a_snapshot_that_lacks_money_stops_its_own_partition_only(wallet: Wallet) -> None:
    wallet.snapshot_events = 1
    async with wallet.writer("a") as a:
        await wallet.until(lambda: led(wallet) == {*ALL})
        (writer,) = (each for each in a.parties if each.party == 1)
        assert writer.leader is not None
        writer.leader.machine.partition.accounts.in_transit_minor["USD"] = 5
        await wallet.open_account(1)
        await wallet.until(lambda: led(wallet) == {*ALL} - {1} and a.refusals.reasons != {})
        assert "money was made or lost" in a.refusals.reasons[1]


async def test_a_journal_that_does_not_answer_holds_up_no_other_party(
    wallet: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet.snapshot_events = 1
    async with wallet.writer("a") as a:
        for partition in range(len(ALL) - 1):
            await wallet.open_account(partition)
        await wallet.until(lambda: all(each.snapshots.written_sequence for each in a.parties[:-1]))
    ask = MemoryBroker.stored_message

    async def ask_others(broker: MemoryBroker, stream: str, sequence: int) -> StoredMessage | None:
        if stream == journal_stream(0):
            await asyncio.Event().wait()
        return await ask(broker, stream, sequence)

    monkeypatch.setattr(MemoryBroker, "stored_message", ask_others)
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL} - {0})


async def test_a_party_that_one_writer_refuses_is_led_by_one_that_can(
    wallet: Wallet, tmp_path: Path
) -> None:
    witness_more(tmp_path / "a", 1)
    async with wallet.writer("a") as a:
        await wallet.until(lambda: 1 in a.refusals.reasons)
        async with wallet.writer("b") as b:
            await wallet.until(lambda: led(wallet) == {*ALL})
            assert any(each.party == 1 and each.leader is not None for each in b.parties)


async def test_a_lost_journal_is_not_begun_again(wallet: Wallet) -> None:
    async with wallet.writer("a"):
        await wallet.until(lambda: led(wallet) == {*ALL})
    wallet.server.lose_stream(journal_stream(1))
    async with wallet.writer("b") as b:
        await wallet.until(lambda: led(wallet) == {*ALL} - {1} and b.refusals.reasons != {})
        assert journal_stream(1) not in wallet.server.streams
