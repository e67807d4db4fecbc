"""The read side's pure core: event frames in, rows and results out.

Invariants:

- The past that forks inherit counts once: in queries about all accounts, only the parent responds
  for it (`lineage`).
- The format of the files depends only on the journal: the previous release can read them until an
  event names the new journal format (`rows.KeyIndexState`).
- Memtables are bounded in bytes, because clients can make rows large (`row_sizes`).
"""
