"""Query handlers for one partition: current state from memory, history also from disk.

Invariants:

- A caller's backlog of queries delays a result, or another caller's small query, by at most one
  turn in each queue (`scheduler`). A query that costs several turns waits for as many.
"""
