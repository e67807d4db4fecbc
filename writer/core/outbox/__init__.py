"""The default engine for cross-partition transfers: outboxes and inboxes.

Invariants:

- An outbox's offsets have no gaps.
- Each offset is credited or rejected exactly once, in order and after its debit is durable, and is
  settled only after that.
"""
