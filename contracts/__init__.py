"""Contracts shared by the proxy, writer and reader: pure types, codecs, names and limits.

This package imports none of the services, and nothing that touches a clock, the network or the
environment.

Invariants:

- A currency determines its own decimals (`USD`, `PTS/0`), so no amount depends on another
  partition's journal.
- Everything is bounded: requests, frames, queues, connections and retries. Shared bounds are in
  `limits`.
- After a split, each account lives in exactly one partition. The others have forgotten its id
  (`accounts`), so their stale copy can't be debited or credited.
- No NATS subject contains user-supplied text.
"""
