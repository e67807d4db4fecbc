"""`python -m bench.million [GROUPS ...]`: find the stages that more cores can't speed up.

Each wallet has one NATS server, a named backup, 200,000 accounts, and a partition and a snapshot
process for each group. It gets Arrow batches of 100,000 transfers between random accounts: 250,000
transfers for each group, and at least 2,000,000. With enough cores, the measured rate is the
layout's. With fewer, these serial times per transfer say what it could be:

  proxy      the CPU time of all proxies, divided among one for each group, and at least two
  NATS       the time to append the longest journal's frames again, one by one, to an idle server
  writer     the CPU time of the busiest writer, plus those appends, for which it waits
  reader     the CPU time of the busiest reader
  snapshots  the CPU time of the busiest snapshot process, scaled up for the events at the journals'
             ends whose snapshot is not due yet
  copier     the time that a second backup service takes to copy the load's frames from the idle
             wallet, with its fsyncs. It gets them all over one connection, which is NATS's busiest.

CPU time includes all threads of a process, although some of them can run in parallel. It runs on
after the load until flushes, compactions and snapshots have finished. Left out are the last flush
of writers and readers, the snapshots' waits for the disk, and truncation, because NATS keeps the
journals for the second service. Exits with 0 if every transfer completed and the books were right.
"""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final, NamedTuple

import nats
import uvloop

from bench.reports.comparison import table
from bench.reports.million import LAYOUTS_HEAD, Layout, layout_of, layout_row, proxy_count, verdict
from bench.reports.results import write_document
from bench.rig import machine
from bench.rig.costs import BATCH_TRANSFERS, Meter, Workload
from bench.rig.processes import await_output, free_port, started
from bench.rig.signals import exit_on_signals
from bench.rig.wallet import PROGRAM, READY_SECONDS_MAX, role_of, wallet
from bench.settings import BenchError, Settings, read_settings
from ewallet.backup.service import snapshot_process
from ewallet.history.stored_cuts import Cut, choose_timeline, journal_messages, read_cut
from ewallet.nats.binary import find_nats_server
from infra.backup.locations import Folder
from infra.backup.snapshot_store import SnapshotStore

DEFAULTS: Final = Settings(warmup_seconds=0, rounds=1, accounts=200_000)
GROUPS: Final = (1, 4, 8, 16)
_TRANSFERS_MIN: Final = 2_000_000
_TRANSFERS_PER_GROUP: Final = 250_000
"""Enough for several flushes and snapshots of each partition."""
_CORES_PER_GENERATOR: Final = 4
_SECRET: Final = "a throwaway secret for a benchmark's backup"  # noqa: S105


class _Backup(NamedTuple):
    """How far a backup reaches."""

    cut: Cut
    events: int
    events_in_snapshots: int


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("groups", type=int, nargs="*", default=GROUPS, help=f"default: {GROUPS}")
    group_counts = parser.parse_args().groups
    exit_on_signals()
    try:
        _run(group_counts, replace(read_settings(default=DEFAULTS), rounds=1, warmup_seconds=0))
    except BenchError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


def _run(group_counts: Sequence[int], settings: Settings) -> None:
    description = machine.describe(settings.folder or Path(tempfile.gettempdir()))
    layouts = []
    try:
        for groups in group_counts:
            print(f"groups: {groups}", flush=True)
            with tempfile.TemporaryDirectory(prefix="bench-", dir=settings.folder) as folder:
                layouts.append(_measure(Path(folder), groups, settings))
    finally:
        if layouts:  # a layout that overloads a small machine must not cost the earlier results
            print(f"\n{table(LAYOUTS_HEAD, map(layout_row, layouts))}\n\n{verdict(layouts)}")
            content = {"summaries": [asdict(each) for each in layouts], "has_loads": False}
            path = write_document("million", "bench.million", settings, description, **content)
            print(f"\nWritten to {path}")


def _measure(folder: Path, groups: int, settings: Settings) -> Layout:
    cores = len(os.sched_getaffinity(0))
    generators = max(min(cores // _CORES_PER_GENERATOR, proxy_count(groups)), 1)
    wanted = settings.transfers or max(_TRANSFERS_MIN, groups * _TRANSFERS_PER_GROUP)
    per_generator = max(wanted // generators // BATCH_TRANSFERS, 1) * BATCH_TRANSFERS
    transfers = generators * per_generator

    location = Folder(folder / "backup")
    location.path.mkdir()
    (folder / "secret").write_text(_SECRET)
    variables = {
        "EWALLET_BACKUP": str(location),
        "EWALLET_BACKUP_SECRET_FILE": str(folder / "secret"),
        "EWALLET_BACKUP_PROCESSES": str(max(groups, 2)),  # 1 would share the copier's process
        "EWALLET_JOURNAL_KEEP": "90d",
        "EWALLET_GROUPS": str(groups),
        "EWALLET_PROXIES": str(min(proxy_count(groups), cores)),
    }
    with wallet(folder, groups, program=None, **variables) as running:
        load = replace(settings, transfers=per_generator)
        meter = Meter(replace(running, label=_role), folder, load, generators, awaits_backup=True)
        for partition in range(groups):
            await_output(folder / "data/logs/backup.log", f" {partition}-reader: snapshot at")
        meter.usage()  # waits until the backup has the accounts
        before = _read_backup(location)
        accounts_copy_s = _time_copy(folder, variables)
        cost = meter.measure(f"{groups} groups", Workload.BATCHES)
        copy_s = _time_copy(folder, variables) - accounts_copy_s
        after = _read_backup(location)

    snapshot_events = after.events_in_snapshots - before.events_in_snapshots
    if not snapshot_events:
        raise BenchError("the load ended before a snapshot was due: raise BENCH_TRANSFERS")
    append_s = _time_appends(folder, _longest_journal(location, before.cut, after.cut))
    return layout_of(
        groups,
        cost,
        append_us=1e6 * append_s / transfers,
        copy_us=1e6 * copy_s / transfers,
        snapshot_share=min(snapshot_events / (after.events - before.events), 1),
    )


def _role(argv: Sequence[str]) -> str:
    return "snapshots" if snapshot_process.__name__ in argv else role_of(argv)


def _read_backup(location: Folder) -> _Backup:
    cut = read_cut(location, choose_timeline(location, None), _SECRET)
    store = SnapshotStore(location, _SECRET)
    events = 0
    events_in_snapshots = 0
    for partition in range(cut.slots.partition_count):
        journal = cut.journals[partition]
        events += journal.tip.sequence
        events_in_snapshots += store.manifests(journal.name, "reader")[0].tip.sequence
    return _Backup(cut, events, events_in_snapshots)


def _longest_journal(location: Folder, before: Cut, after: Cut) -> list[bytes]:
    """Return the frames between two cuts, of the journal with the most events."""
    partition = max(after.tips, key=lambda each: after.tips[each].sequence)
    first = before.journals[partition].stream_sequence + 1
    parts = journal_messages(location, after.journals[partition], first)
    return [message.data for part in parts for message in part]


def _time_copy(folder: Path, variables: dict[str, str]) -> float:
    """Return the seconds from a second backup service's readiness to its first cut."""
    copy = tempfile.mkdtemp(dir=folder)
    command: list[str | Path] = [PROGRAM, "backup", "run", copy, "--data-dir", folder / "data"]
    environment = variables | {"EWALLET_BACKUP_SNAPSHOTS": "0"}
    log = folder / "copy.log"
    with started(
        command,
        log=log,
        ready="(?m)^ready",
        ready_seconds=READY_SECONDS_MAX,
        environment=environment,
    ):
        began_s = time.perf_counter()
        await_output(log, "The backup is up to date")
        return time.perf_counter() - began_s


def _time_appends(folder: Path, frames: Sequence[bytes]) -> float:
    """Return the seconds that a new NATS server takes to store frames, each with an fsync."""
    address = f"127.0.0.1:{free_port()}"
    configuration = folder / "idle-server.conf"
    configuration.write_text(
        f'listen: "{address}"\nmax_payload: 8MB\n'
        f'jetstream {{ store_dir: "{folder / "idle-server"}", sync_interval: always }}\n'
    )

    async def append_all() -> float:
        async with await nats.connect(f"nats://{address}") as connection:
            jetstream = connection.jetstream(timeout=60)
            await jetstream.add_stream(name="journal", subjects=["journal"])
            began_s = time.perf_counter()
            for frame in frames:
                await jetstream.publish("journal", frame)
            return time.perf_counter() - began_s

    command: list[str | Path] = [find_nats_server(None), "--config", configuration]
    with started(command, log=folder / "idle-server.log", ready="Server is ready"):
        return uvloop.run(append_all())


if __name__ == "__main__":
    sys.exit(main())
