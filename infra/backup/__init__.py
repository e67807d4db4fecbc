"""What a backup's location holds, and how any process reads it.

`locations` has the folder and the bucket. In one of them, `archive` keeps the journals' parts,
`lineage` their ancestors, `snapshot_store` the snapshots, and `timeline` the layout of the rest.
`succession` says which timeline is the current one, `inventory` which files are lost, and `base`
where the history begins after such a loss. `cut_counter` ties the cuts to one data folder.
`ewallet.backup` has the map of all code that fills and restores it.

Invariants:

- A bucket that can't be used is never taken for a missing or corrupt part.
- Parts are never deleted, because the journals of a later split or restore may inherit them.
"""
