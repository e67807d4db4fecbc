"""Full runs: a few seeds pass, and a seed is reproducible. Only `make sim` checks coverage."""

import asyncio
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from random import Random
from typing import Final

import pytest

from contracts.chain import tip_after
from contracts.coordination import Coordination
from contracts.messages.commands import Transfer
from contracts.messages.events import TransferCompleted, TransferSent, TransferStarted
from contracts.partitions import COORDINATOR, all_partitions
from contracts.subjects import journal_stream
from infra.broker.port import Broker
from simulation.__main__ import run_seeds
from simulation.cases import READ_INDEX_SKIPPED, RESTORED_TO_TIME, SPLIT_TWICE, injected
from simulation.processes import ReaderProcess
from simulation.run import run_seed
from simulation.splits import UNSPLIT
from simulation.world import Appended, World
from tests.backup.backup_world import by_partition, chained, check_recovers, restored, until
from tests.support.chained_frames import decode_event_frame

pytestmark = pytest.mark.simulation

ROOT: Final = Path(__file__).parents[2]

PARTITION_COUNT: Final = UNSPLIT[0]
STREAMS: Final = {
    journal_stream(partition): partition for partition in all_partitions(PARTITION_COUNT)
}
BACKUPS: Final = 24
ONLY_READER_SEEDS: Final = (31, 47, 68, 86, 107, 150, 175, 193, 196, 241, 259, 317)
"""These begin with one NATS server and one partition, and never wait for their backup."""

_HASH: Final = "from simulation.run import run_seed; print(run_seed({seed}).journals.hex())"


@pytest.mark.parametrize(
    ("seed", "lineage"),
    [pytest.param(7_441, UNSPLIT, marks=pytest.mark.slow), (1, (1, 2, 4))],
    ids=["unsplit", "split twice"],
)
def test_a_wallet_among_faults_passes_the_audit(seed: int, lineage: tuple[int, ...]) -> None:
    outcome = run_seed(seed, lineage=lineage)
    assert outcome.failure is None, "\n".join(outcome.trace)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    # The last three seeds found bugs in the simulation itself.
    [
        540_611,
        540_902,
        pytest.param(2_000_408, marks=pytest.mark.nightly),
        pytest.param(2_200_667, marks=pytest.mark.nightly),
        pytest.param(2_400_040, marks=pytest.mark.nightly),
    ],
    ids=[
        "only a duplicate in a batch has a memo",
        "a split finds a damaged, unfinished part",
        "a split waits for a coordinator whose payments have ended",
        "another client's delayed try times out a payment of the liveness check",
        "a delayed search has many pages while a reader stays paused",
    ],
)
def test_a_seed_that_found_a_bug_is_clean(seed: int) -> None:
    outcome = run_seed(seed)
    assert outcome.failure is None, "\n".join(outcome.trace)


@pytest.mark.slow
@pytest.mark.nightly
def test_a_few_seeds_are_clean_and_take_different_courses(
    capsys: pytest.CaptureFixture[str],
) -> None:
    outcomes = run_seeds(range(6, 9), processes=1)
    assert [each.failure for each in outcomes if each.failure] == []
    assert len({each.journals for each in outcomes}) == len(outcomes), "seeds differ"
    assert "3 of 3 seeds done, 0 failed" in capsys.readouterr().out
    # Any change to the code changes the seeds' courses, so more of them may be needed.
    missing = {RESTORED_TO_TIME, SPLIT_TWICE, injected("exception", "shutdown")}
    for outcome in chain(outcomes, map(run_seed, range(9, 30))):
        assert outcome.failure is None, "\n".join(outcome.trace)
        missing = {case for case in missing if not outcome.cases.get(case)}
        if not missing:
            return
    pytest.fail(f"no seed reaches: {sorted(missing)}")


@pytest.mark.slow
@pytest.mark.nightly
def test_a_reader_that_asks_nats_for_a_replicated_journals_end_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That was the read path of 1.2."""

    async def ask_nats(broker: Broker, partition: int) -> int:
        return await broker.last_sequence(journal_stream(partition))

    monkeypatch.setattr("reader.service.partition.request_end", ask_nats)
    failures = (run_seed(seed).failure for seed in range(100))
    assert "was committed before" in next(filter(None, failures), "every seed is clean")


@pytest.mark.slow
@pytest.mark.nightly
def test_an_only_reader_skips_the_read_index_and_no_client_notices() -> None:
    for seed in ONLY_READER_SEEDS:
        outcome = run_seed(seed)
        assert outcome.failure is None, "\n".join(outcome.trace)
        if outcome.cases.get(READ_INDEX_SKIPPED):
            return
    pytest.fail("no read skipped a frame")


@pytest.mark.slow
@pytest.mark.nightly
def test_two_readers_that_skip_the_read_index_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    start = World.start

    def start_both(world: World) -> None:
        start(world)
        world.start_peer(world.readers[0])

    monkeypatch.setattr(World, "start", start_both)
    monkeypatch.setattr(ReaderProcess, "is_alone", True)
    failures = (run_seed(seed).failure for seed in ONLY_READER_SEEDS)
    assert "was committed before" in next(filter(None, failures), "every seed is clean")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, 5])
@pytest.mark.nightly
async def test_a_wallet_can_resume_from_a_backup_taken_at_any_time(seed: int) -> None:
    written = await asyncio.to_thread(_written, seed)
    rng, transfers = Random(f"{seed} cuts"), _transfers(written)
    journals = by_partition(written, PARTITION_COUNT)
    frames = [(each, data) for each in journals for data in chained(each, journals[each])]
    for _, data in rng.sample(frames, BACKUPS):
        kept = by_partition(until(frames, tip_after(data).at_ms), PARTITION_COUNT)
        check_recovers(restored(kept), transfers)


def _written(seed: int) -> list[tuple[int, bytes]]:
    """Return all journal messages of a run in order, including fenced frames."""
    written: list[tuple[int, bytes]] = []

    def note(appended: Appended) -> None:
        if appended.stream in STREAMS:
            written.append((STREAMS[appended.stream], appended.message.data))

    outcome = run_seed(seed, note, UNSPLIT)
    assert outcome.failure is None, "\n".join(outcome.trace)
    return written


def _transfers(written: list[tuple[int, bytes]]) -> list[Transfer]:
    """Return the transfers that were completed at once or started."""
    found: dict[tuple[str, str], Transfer] = {}
    for partition, data in written:
        for event in decode_event_frame(data).events if partition != COORDINATOR else ():
            if isinstance(event, TransferCompleted | TransferSent | TransferStarted):
                protocol = getattr(event, "coordination", Coordination.CHOREOGRAPHY)
                found[event.from_account_id, event.transaction_id] = Transfer(
                    event.from_account_id,
                    event.to_account_id,
                    event.amount_minor,
                    event.currency,
                    event.transaction_id,
                    protocol,
                    event.memo,
                )
    return list(found.values())


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [24, pytest.param(52, marks=pytest.mark.nightly)],
    ids=["a split, copiers and a disaster", "a wallet that waits for its backup"],
)
def test_a_seed_gives_the_same_journals_in_any_process(seed: int) -> None:
    with ThreadPoolExecutor() as at_the_same_time:
        first, again = at_the_same_time.map(_journals, [(seed, "0"), (seed, "4242")])
    assert first.strip()
    assert first == again


def _journals(run: tuple[int, str]) -> str:
    """Run a seed in a process with a hash seed of its own; return the hash of all its journals."""
    seed, hash_seed = run
    return subprocess.run(
        [sys.executable, "-c", _HASH.format(seed=seed)],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
        timeout=240,
    ).stdout
