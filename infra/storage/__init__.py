"""Local storage of a writer or reader: an LSM tree of immutable, self-repairing files.

New entries collect in a memtable, are flushed to sorted files with each snapshot, and are merged by
size-tiered compaction (O'Neil et al., "The Log-Structured Merge-Tree", 1996). The journal is the
write-ahead log, so everything here can be rebuilt from it.

Invariants:

- A finished file is never changed, except by a repair, because forks share files through hard
  links.
- An error is never mistaken for a fact. Only "no such file" means that a file is missing (`paths`),
  and a file counts as damaged only if it fails its checksums or stays unreadable (`checked_file`).
"""
