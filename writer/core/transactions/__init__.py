"""Atomic transactions, and the holds that they capture.

Invariants:

- Every share of a transaction ends as its driver decided, in one event. Only that decision ends a
  reservation, unless the partition rejects its own share.
- Debits are reserved in ascending partition order, except that a draw begins with its driver
  (`rounds`).
- A draw's sources are sized and reserved or posted in one event, and only after the caller's right
  to debit all of them was checked (`draws`).
- A hold is captured, voided, replaced or expires exactly once, and its id is never used again.
- Only its expiry, or a caller who may debit any account, ends a binding hold (`holds`).
- Between two accounts, all refunds of a payment return at most what it paid (`refunds`).
- While its partitions are available, a begun transaction ends within a bounded time (`timeout`).
- A refund waits only for the refunds that compete for its bound, and only forced refunds can keep
  overtaking it (`refund_queues`).
"""
