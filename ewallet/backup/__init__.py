"""The backup. Its code is spread over five packages, and this docstring is the map.

The backup service continuously copies the journals from NATS to a *location*: a folder or a bucket.
It stores a journal as immutable files of about 8 MiB, called *parts*. About once a second, it also
stores a *cut*, which records a consistent end of all journals, with the frames that no part has
yet. A restore begins a new wallet at a cut, or at an earlier time.

This is a frame's path from NATS into a part, a cut and a restored wallet. Paths that don't begin
with `infra/` or `writer/` are in `ewallet/`.

    journal in NATS
       │  history/running.py           reads in rounds, until the journals' ends are consistent
       ▼
    tail in memory                     backup/service/copier.py
       ├─▶ part, once it has 8 MiB     infra/backup/archive.py; kept for ever
       │     └─▶ NATS is truncated     writer/service/archiver.py, which reads the part back first
       ▼
    cut, every second                  backup/service/cut_writer.py, in the format of
       │                               history/stored_cuts.py: the tips, and what no part has yet
       ├─▶ deleted once superseded     backup/service/pruner.py
       ├─▶ snapshots                   history/snapshots.py, into infra/backup/snapshot_store.py
       ├─▶ audits and exports          history/stored.py
       │
       │  restore/point.py             chooses the cut's end, or an earlier time
       ▼
    origin                             restore/origin.py; restore/split.py adds a split's frames
       │  restore/journals.py          follows the steps of cli/operator/restore.py
       ▼
    new journal in NATS                inherits the parts through infra/backup/lineage.py

These safeguards lie along that path:

    Where is each object?              infra/backup/locations.py, timeline.py
    Is a part lost?                    infra/backup/inventory.py, infra/recovery/backup_check.py
      NATS still has its frames        backup/service/refill.py
      they are gone                    backup/base.py, base_retirement.py, infra/backup/base.py
    Was this wallet replaced?          infra/backup/succession.py, writer/service/backup_watch.py
    Is this disk an old copy?          infra/backup/cut_counter.py, infra/recovery/divergence.py
      it was at the last start         infra/recovery/refusal.py
    Has a process lost its files?      infra/recovery/snapshot_fetch.py

Writers and readers can't import `ewallet`, so the files that they need too are in `infra`. This
package itself has:

    service/         the processes that write the backup
    base             makes a *base*, from which a backup starts afresh after it has lost parts
    base_retirement  notices that the lost parts have come back

`simulation.backup` runs the backup's processes under faults.
"""
