"""The feed resumes from any position without gaps, duplicates or fenced frames."""

import asyncio
import json
from contextlib import closing, suppress
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from typing import Final

import msgspec
import pytest

from contracts.chain import Chained, Tip, advance_tip, genesis, verify_frame
from contracts.messages.events import AccountOpened, EpochOpened, Event
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source
from contracts.subjects import journal_stream, journal_subject
from ewallet.feed.consumer import Cursor, HistoryReplacedError, write_lines
from ewallet.feed.start import WINDOW, find_start
from infra.broker.high_water_mark import HighWaterMarkFile, high_water_mark_path
from infra.broker.memory.broker import MemoryBroker, MemoryServer
from infra.broker.port import JournalTruncatedError, NoResponseError
from infra.runtime.process import FatalError

FRAMES: Final = 300
FRAMES_OF_EPOCH: Final = 20


def next_frame(tip: Tip, *events: Event) -> tuple[Tip, bytes]:
    epoch = tip.epoch + isinstance(events[0], EpochOpened)
    sources = [Source("", 0, tip.at_ms + 1, len(events))]
    frame = EventFrame(epoch, tip.sequence + 1, tip.hash, 0, sources, list(events))
    data = EVENT_FRAME.encode(frame)
    return advance_tip(tip, frame, data), data


async def journal(broker: MemoryBroker) -> list[int]:
    """Write a journal with late frames and garbage. Return the sequences of opened accounts."""
    rng, tip, opened = Random(7), genesis(0), []
    late: list[bytes] = []
    for number in range(FRAMES):
        events: list[Event] = [
            AccountOpened(f"a-{number}-{each}", "USD", 0) for each in range(rng.randint(1, 3))
        ]
        if number % FRAMES_OF_EPOCH == 0:
            fork, first = next_frame(tip, AccountOpened("late", "USD", 0))
            late += [first, next_frame(fork, AccountOpened("late", "USD", 0))[1], b"garbage"]
            events.insert(0, EpochOpened("writer", b"key"))
        opened += [
            tip.sequence + position
            for position, event in enumerate(events, 1)
            if isinstance(event, AccountOpened)
        ]
        tip, data = next_frame(tip, *events)
        await broker.publish(journal_subject(0), data)
        if late and rng.random() < 0.2:
            await broker.publish(journal_subject(0), late.pop(0))
    return opened


async def tip_of(broker: MemoryBroker) -> Tip:
    """Return the tip at the journal's end."""
    tip = genesis(0)
    for position in range(1, await broker.last_sequence(journal_stream(0)) + 1):
        message = await broker.stored_message(journal_stream(0), position)
        assert message is not None
        link = verify_frame(tip, message.data)
        tip = link.tip if isinstance(link, Chained) else tip
    return tip


async def test_new_events_can_be_read_without_the_archive(broker: MemoryBroker) -> None:
    await journal(broker)
    end = await broker.last_sequence(journal_stream(0))
    await broker.truncate(journal_stream(0), end - 2 * WINDOW)
    start = await find_start(broker, 0, inf, end)
    assert start.message is not None
    with pytest.raises(JournalTruncatedError):
        await broker.consume(journal_stream(0), after=(await find_start(broker, 0, 5, end)).message)


@pytest.fixture
def broker() -> MemoryBroker:
    times = count(1)
    server = MemoryServer(lambda: next(times))
    server.add_stream(journal_stream(0), journal_subject(0))
    return server.connect()


async def read(broker: MemoryBroker, after: int) -> list[int]:
    """Return the sequences of all lines after a sequence."""
    found: list[int] = []

    async def write(lines: bytes) -> None:
        shown = [json.loads(line) for line in lines.splitlines()]
        assert not [line for line in shown if line["account_id"] == "late"]
        found.extend(line["sequence"] for line in shown)

    await write_lines(broker, 1, [Cursor(0, after, "")], write, until_now=True)
    return found


async def test_reading_after_any_sequence_gives_exactly_the_rest(broker: MemoryBroker) -> None:
    opened = await journal(broker)
    for after in range(0, opened[-1] + 1, 7):
        assert await read(broker, after) == [each for each in opened if each > after]


async def test_only_the_newest_messages_are_read_again(broker: MemoryBroker) -> None:
    opened = await journal(broker)
    end = await broker.last_sequence(journal_stream(0))
    start = await find_start(broker, 0, opened[-1], end)
    assert start.message is not None
    assert end - start.message.sequence <= 2 * WINDOW


async def test_a_journal_that_ends_before_the_cursor_is_rejected(broker: MemoryBroker) -> None:
    """It would otherwise seem that nothing happens."""
    with pytest.raises(FatalError, match="up to sequence 1, but its journal ends at 0"):
        await read(broker, 1)
    opened = await journal(broker)
    with pytest.raises(FatalError, match="another wallet"):
        await read(broker, opened[-1] + 1)


def wallet_with(*journals: str) -> MemoryBroker:
    """Return a wallet with a frame for each letter, which opens an account of that name."""
    times = count(1)
    server = MemoryServer(lambda: next(times))
    for partition, letters in enumerate(journals):
        server.add_stream(journal_stream(partition), journal_subject(partition))
        tip = genesis(partition)
        for letter in letters:
            tip, data = next_frame(tip, AccountOpened(letter, "USD", 0))
            server.publish(journal_subject(partition), data)
    return server.connect()


class Output(list[bytes]):
    """Collects lines."""

    async def write(self, lines: bytes) -> None:
        self.extend(lines.splitlines())

    def cursors(self) -> list[Cursor]:
        return [msgspec.json.decode(line, type=Cursor) for line in self]


@pytest.mark.parametrize("restored", ["ab", "abxy", "abxyz", "abxd", "abxde" + 100 * "f"])
async def test_a_cursor_from_before_a_restore_is_rejected_before_any_line_is_written(
    restored: str,
) -> None:
    before, after = Output(), Output()
    await write_lines(wallet_with("", "abcd"), 2, [], before.write, until_now=True)
    wallet = wallet_with("new", restored)
    with pytest.raises(HistoryReplacedError, match="Partition 1 was read up to sequence 4"):
        await write_lines(wallet, 2, before.cursors(), after.write, until_now=True)
    assert not after
    await write_lines(wallet, 2, before.cursors()[:2], after.write, until_now=True)
    assert len(after) == len("new" + restored) - 2, "a cursor within the backup stays valid"


async def test_a_cursor_of_a_partition_that_the_wallet_lacks_is_rejected() -> None:
    with pytest.raises(HistoryReplacedError, match="no such partition"):
        await write_lines(wallet_with("a"), 1, [Cursor(1, 1, "")], Output().write, until_now=True)


@pytest.mark.parametrize("journal", ["ab", "abx"])
async def test_a_journal_that_misses_the_high_water_mark_is_rejected(
    journal: str, tmp_path: Path
) -> None:
    tip, output = await tip_of(wallet_with("abc")), Output()
    with closing(HighWaterMarkFile(high_water_mark_path(tmp_path, 0, "reader"))) as high_water_mark:
        high_water_mark.record(tip.sequence, tip.hash, 3)
    with pytest.raises(FatalError, match=r"Partition 0: .* held events up to sequence 3"):
        await write_lines(
            wallet_with(journal), 1, [], output.write, until_now=True, data_dir=tmp_path
        )
    assert not output


async def test_without_a_cursor_only_new_events_are_emitted(broker: MemoryBroker) -> None:
    await journal(broker)
    tip, emitted = await tip_of(broker), asyncio.get_running_loop().create_future()

    async def write(lines: bytes) -> None:
        emitted.set_result(json.loads(lines.splitlines()[0])["account_id"])

    reading = asyncio.create_task(write_lines(broker, 1, None, write, until_now=False))
    while not emitted.done():  # the first ones may come before it has found the end
        tip, data = next_frame(tip, AccountOpened("new", "USD", 0))
        await broker.publish(journal_subject(0), data)
        await asyncio.sleep(0)
    assert await emitted == "new"
    reading.cancel()


async def test_nothing_is_emitted_until_every_partition_has_a_consumer(
    broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a NATS crash could end a command that has already printed lines."""
    await journal(broker)
    emitted, last_sequence = asyncio.Event(), broker.last_sequence

    async def slowly(stream: str) -> int:
        if stream == journal_stream(1):
            with suppress(TimeoutError):
                async with asyncio.timeout(0.2):
                    await emitted.wait()
            raise NoResponseError(stream)
        return await last_sequence(stream)

    async def write(_: bytes) -> None:
        emitted.set()

    monkeypatch.setattr(broker, "last_sequence", slowly)
    with pytest.raises(NoResponseError):
        await write_lines(broker, 2, [], write, until_now=False)
    assert not emitted.is_set()
