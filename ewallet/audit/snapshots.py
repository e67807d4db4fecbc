"""Compares stored snapshots with a replay, so that a forged one is found before it is spent from.

The replay runs the writer's core. That finds a snapshot which the journal doesn't explain; whether
the journal obeys the money rules is the question of `ewallet.audit.verifier`.

A writer's snapshot is compared in full, with its idempotency records. Of a reader's, which moves no
money, the balances and overdrafts are compared. If the history has a base, the replay starts from
its writers' snapshots.
"""

import secrets
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import numpy as np
from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.accounts import Accounts
from contracts.chain import Tip, split_in
from contracts.partitions import COORDINATOR, all_partitions, partition_name
from contracts.slot_map import SlotMap
from ewallet.audit.base import BaseState
from ewallet.audit.findings import Finding
from ewallet.backup.history import Frame, History
from ewallet.backup.snapshots import roles_of
from infra.backup.base import Base, journal_base
from infra.backup.locations import Location
from infra.backup.snapshot_store import Role, SnapshotStore
from infra.storage import sorted_runs
from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import read_chunks, read_snapshot
from infra.storage.sorted_runs import Records, Run
from reader.core.snapshot import state_in
from writer.core.accounts.idempotency import RECORD_BYTES, may_be_totals
from writer.core.machine import Machine
from writer.core.snapshot import dump_state, load_state

_RULE: Final = "snapshot"
_FLUSH_EVENTS: Final = 100_000
_SEED: Final = secrets.randbits(64)
"""Keys the checksum of records, so that nobody can prepare a collision."""
_MULTIPLIER: Final = np.uint64(0x9E37_79B9_7F4A_7C15)


class _Stored(Struct, frozen=True):
    """What is compared of one snapshot."""

    name: str
    role: Role
    tip: Tip
    digest: bytes
    runs: Sequence[Run] = ()


class _Replayed:
    """One partition's state, with a checksum in place of its idempotency records."""

    def __init__(self, machine: Machine, runs: Sequence[Run] = ()) -> None:
        """`runs` have the records of a machine that was loaded from a snapshot."""
        self._machine = machine
        self._checksum = 0
        self._totals: dict[bytes, bytes] = {}
        """Refunded totals, whose superseded records a store may or may not have."""
        self._new_events = 0
        for records in (part for run in runs for part in run.parts()):
            is_total = may_be_totals(records)
            self._checksum += _checksum(_words(records[~is_total]))
            self._totals |= sorted_runs.find(runs, [*sorted_runs.by_fingerprint(records[is_total])])

    def apply(self, frame: Frame) -> None:
        self._machine.apply(frame.content, frame.tip)
        self._new_events += frame.content.count
        if self._new_events >= _FLUSH_EVENTS:
            self._flush()

    def fork(self, fresh: Machine) -> "_Replayed":
        self._flush()
        load_state(fresh, dump_state(self._machine, 0))
        fork = _Replayed(fresh)
        fork._checksum = self._checksum
        fork._totals = {**self._totals}
        return fork

    def difference(self, stored: _Stored) -> str:
        """Return what a snapshot has that the replay doesn't, or ""."""
        if stored.tip != self._machine.tip:
            return "another position"
        if stored.role == "reader":
            accounts = _balances_digest(self._machine.partition.accounts)
            return "" if stored.digest == accounts else "other accounts"
        if stored.digest != _digest(dump_state(self._machine, 0)):
            return "another state"
        with suppress(CorruptFileError):  # the writer detects that itself, and rebuilds its files
            if not self._has_records_of(stored.runs):
                return "other idempotency records"
        return ""

    def _has_records_of(self, runs: Sequence[Run]) -> bool:
        self._flush()
        totals = np.frombuffer(b"".join(self._totals), np.uint64)[::2]
        checksum = 0
        for records in (part for run in runs for part in run.parts()):
            words = _words(records)
            checksum += _checksum(words[~np.isin(words[:, 0], totals)])
        if (checksum - self._checksum) % 2**64:
            return False
        return sorted_runs.find(runs, [*self._totals]) == self._totals

    def _flush(self) -> None:
        outcomes = self._machine.rules.outcomes
        records, totals = np.split(outcomes.begin_flush(), [len(outcomes.flushing)])
        self._checksum += _checksum(_words(records))
        self._totals |= sorted_runs.by_fingerprint(totals)
        outcomes.finish_flush()
        self._new_events = 0


class SnapshotAudit:
    """Takes snapshots, and then the frames of a history, in the order of `History.frames`.

    It ignores what no service would start from: a local snapshot that is corrupt or of another
    version, and any whose frame the history lacks, as when it is older than the base.
    """

    def __init__(self, first_slots: SlotMap, partition_count: int) -> None:
        self.findings: list[Finding] = []
        self.compared = 0
        self._partitions = all_partitions(partition_count)
        self._fresh = partial(Machine, slots=first_slots)
        self._replayed: dict[int, _Replayed] = {}
        self._due: defaultdict[bytes, list[_Stored]] = defaultdict(list)
        """By the hash of their frame, which a fork shares with its parent."""

    def add_data_folder(self, data_dir: Path) -> None:
        """Take the snapshots of the writers and readers that use a data folder."""
        for partition in self._partitions:
            prefix = f"{partition_name(partition)}-"
            for folder in sorted(data_dir.glob(f"history/{prefix}*")):
                role: Role = "reader" if folder.name == f"{prefix}reader" else "writer"
                self._add(str(folder), folder, partition, role)

    def add_backup(
        self, location: Location, secret: str, journals: Mapping[int, str], base: Base | None = None
    ) -> None:
        """Authenticate these journals' files from the base on, and take their newest snapshots.

        Raise OSError.
        """

        def reject(problem: str) -> None:
            self.findings.append(Finding(None, None, _RULE, problem))

        store = SnapshotStore(location, secret, on_rejected=reject)
        for partition, journal in journals.items():
            for role in roles_of(partition):
                oldest = journal_base(base, partition).snapshot(role)
                usable = store.manifests(journal, role, base=oldest)
                manifests = [each for each in usable if each != oldest]  # `start` reads that one
                for newest in manifests[:1]:
                    needed = newest.files if role == "writer" else newest.files[-1:]
                    with TemporaryDirectory() as folder:  # open files outlive it
                        if store.download(replace(newest, files=needed), Path(folder)):
                            self._add(f"{location}/{newest.name}", Path(folder), partition, role)
                store.scrub(manifests)

    async def start(self, history: History, base: BaseState) -> None:
        """Begin the replay at a history's base, and authenticate its readers' files.

        This takes over the machines of `base`. Raise DamagedHistoryError or OSError.
        """
        for partition, snapshot in base.snapshots.items():
            if partition != COORDINATOR:
                with TemporaryDirectory() as root:
                    folder = Path(root) / "reader"
                    await history.fetch_base(partition, "reader", folder)
                    self._add("the reader's snapshot of the base", folder, partition, "reader")
            self._replayed[partition] = _Replayed(snapshot.machine, snapshot.runs)
            self._compare(partition, base.tips[partition])

    def _add(self, name: str, folder: Path, partition: int, role: Role) -> None:
        with suppress(Exception):  # as in `infra.storage.snapshotter.restored`
            if role == "writer":
                files, chunks = read_snapshot(folder)
                machine = self._fresh(partition)
                tip = load_state(machine, chunks).tip
                stored = _Stored(name, role, tip, _digest(dump_state(machine, 0)), files.runs)
            else:
                state = state_in(read_chunks(folder))
                accounts = Accounts(checks_limits=False)
                accounts.load_state(iter(state.accounts))
                stored = _Stored(name, role, state.cursor.tip, _balances_digest(accounts))
            self._due[stored.tip.hash].append(stored)

    def add_frame(self, frame: Frame) -> None:
        """Replay the next frame, and compare the snapshots that were taken after it."""
        if not self._due:
            return
        try:
            replayed = self._replayed.get(frame.partition) or self._begin(frame)
            replayed.apply(frame)
            self._compare(frame.partition, frame.tip)
        except Exception as error:  # noqa: BLE001  # the core assumes that frames obey the rules
            self._report(frame.partition, frame.tip, f"a writer can't replay this frame: {error!r}")
            self._due.clear()

    def _compare(self, partition: int, tip: Tip) -> None:
        for stored in self._due.pop(tip.hash, ()):
            self.compared += 1
            if difference := self._replayed[partition].difference(stored):
                self._report(partition, tip, f"{stored.name} has {difference} than a replay gives")

    def _begin(self, frame: Frame) -> _Replayed:
        machine = self._fresh(frame.partition)
        split = split_in(frame.content)
        replayed = self._replayed[split.parent].fork(machine) if split else _Replayed(machine)
        self._replayed[frame.partition] = replayed
        return replayed

    def _report(self, partition: int, tip: Tip, detail: str) -> None:
        self.findings.append(Finding(partition, tip.sequence, _RULE, detail))


def _digest(chunks: Iterable[bytes]) -> bytes:
    digest = sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.digest()


def _balances_digest(accounts: Accounts) -> bytes:
    columns = accounts.posted_minor, accounts.held_minor, accounts.current_overdraft_minor
    return _digest([msgpack.encode(accounts.account_ids), *map(bytes, columns)])


def _words(records: Records) -> sorted_runs.Keys:
    """Return the records as rows of 64-bit words."""
    return np.pad(records, ((0, 0), (0, -RECORD_BYTES % 8))).view(np.uint64)


def _checksum(words: sorted_runs.Keys) -> int:
    """Return the sum of the rows' hashes, which does not depend on their order."""
    hashes = np.full(len(words), _SEED, np.uint64)
    for column in words.T:
        hashes ^= column
        for _ in range(2):
            hashes *= _MULTIPLIER
            hashes ^= hashes >> np.uint64(32)
    return int(hashes.sum())
