"""The message broker that all three services use.

`port` defines the interface, and documents the methods whose implementations say "See the port".
`nats` implements the interface on NATS JetStream, and `simulation.broker` in memory.
`high_water_mark` records each journal's newest durable frame outside the broker.

Invariants:

- Every program that reads a journal uses `verifier.ChainVerifier`, which skips fenced frames and
  duplicates. It stops if the chain is broken or misses the high-water mark.
- No program skips a gap in a journal. It reads the archive or another server's copy, or stops with
  a message that says what to do.
"""
