"""The backup. This is the map of its code, which is in five packages.

A frame's path from NATS into a part, a cut and a restored wallet:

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

The safeguards along that path:

    Where is each object?              infra/backup/locations.py, timeline.py
    Is a part lost?                    infra/backup/inventory.py, infra/recovery/backup_check.py
      NATS still has its frames        backup/service/refill.py
      they are gone                    backup/base.py, base_retirement.py, infra/backup/base.py
    Was this wallet replaced?          infra/backup/succession.py, writer/service/backup_watch.py
    Is this disk an old copy?          infra/backup/cut_counter.py, infra/recovery/divergence.py
      it was at the last start         infra/recovery/refusal.py
    Has a process lost its files?      infra/recovery/snapshot_fetch.py

The files in `infra` are those that writers and readers need too, since they can't import `ewallet`.
`ewallet.backup.service` describes the processes, and `simulation.backup` runs them under faults.
"""
