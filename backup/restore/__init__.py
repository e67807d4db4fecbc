"""Restores and splits, which both begin new journals that continue a wallet's history.

A restore chooses a point in the backup, the *origin*, and creates journals that continue from
there. Older frames stay in the backup, where the new journals inherit them. A split is a restore
with one more event per partition, which says which accounts that partition keeps.

    point        finds the point at which to restore, and the snapshots that go with it
    completeness decides whether the restore is lossless
    origin       describes that point in each old journal
    journals     creates the new journals
    takeover     makes the new wallet the owner of a location, and fences the old one
    split        adds the events of a split
    file_import  converts a backup file into parts, so that it is restored like a backup

Invariants:

- No payment is in flight at a split.
- All events of a split have the same timestamp, which is later than that of every earlier event.
- A restore or split never changes the old wallet's journals, nor the backup's copy of them.
"""
