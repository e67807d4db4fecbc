"""The writer's pure core: commands come in, event frames go out.

Invariants:

- A request costs the journals, and the state of writers and readers, a small multiple of its
  decoded size. Duplicates and deferred transfers store no memos, and a frame stores at most one
  deferred transfer.
- The content of a forbidden transfer is not stored.
- No caller can fill a table of unfinished work (`occupancy`), except an outbox, which drains in
  order whatever its callers do.
"""
