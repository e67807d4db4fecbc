"""The backup service, and the restores and splits that read what it has stored.

The backup service continuously copies the journals from NATS to a *location*: a folder or a bucket.
It stores a journal as immutable files of about 8 MiB, called *parts*. It also stores *cuts*, each
of which records a consistent end of all journals, with the frames that no part has yet. A restore
begins a new wallet at a cut, or at an earlier time.

This is a frame's path from NATS into a part, a cut and a restored wallet. Paths that don't begin
with `infra/`, `reader/`, `writer/` or `ewallet/` are in this package.

    journal in NATS
       │  history/running.py           reads in rounds, until the journals' ends are consistent
       ▼
    tail in memory                     service/copier.py
       ├─▶ part, once it has 8 MiB     infra/backup/archive.py; kept for ever
       │     └─▶ NATS is truncated     writer/service/archiver.py, which reads the part back first
       ▼
    cut, each second or on demand      service/cut_writer.py, in the format of
       │                               history/stored_cuts.py: the tips, and what no part has yet
       ├─▶ deleted once superseded     service/pruner.py
       ├─▶ snapshots                   history/snapshots.py, into infra/backup/snapshot_store.py
       ├─▶ audits and exports          history/stored.py
       │
       │  restore/point.py             chooses the cut's end, or an earlier time
       ▼
    origin                             restore/origin.py; restore/split.py adds a split's frames
       │  restore/journals.py          follows the steps of ewallet/cli/operator/restore/
       ▼
    new journal in NATS                inherits the parts through infra/backup/lineage.py

These safeguards lie along that path:

    Where is each object?              infra/backup/locations.py, timeline.py
    Is a part lost?                    infra/backup/inventory.py, infra/recovery/backup_check.py
      NATS still has its frames        service/refill.py
      they are gone                    base.py, base_retirement.py, infra/backup/base.py
    May this frame be shown?           service/waiting/awaited_cuts.py, reader/service/gate.py
    Is this restore lossless?          restore/completeness.py, ewallet/embedded/promise.py
    Was this wallet replaced?          infra/backup/succession.py, writer/service/backup_watch.py
      while it was cut off             history/fence.py, restore/takeover.py
      by a restore elsewhere           service/finish.py, infra/broker/restore_record.py
    Is this disk an old copy?          infra/backup/cut_counter.py, infra/recovery/divergence.py
      payments wait for the answer     ewallet/embedded/start_check.py
      it was at the last start         infra/recovery/refusal.py
    Has a process lost its files?      infra/recovery/snapshot_fetch.py

Writers and readers can't import this package, so the files that they need too are in `infra`. No
part imports a part above it in this list:

    restore/         restores and splits
    service/         the processes that write the backup
    base_retirement  notices that a backup's lost parts have come back
    base             makes a *base*, from which a backup starts afresh after it has lost parts
    history/         reads a wallet's journals from NATS, a backup or a backup file

`simulation.backup` runs the backup's processes under faults.
"""
