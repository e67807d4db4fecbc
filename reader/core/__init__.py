"""The read side's pure core: event frames in, rows and results out.

Invariants:

- The past that forks inherit counts once: in queries about all accounts, only the parent responds
  for it (`lineage`).
- Memtables are bounded in bytes, because clients can make rows large (`row_sizes`).
"""
