"""The message broker, through which the three services talk, and which stores the journals.

The services depend only on an interface, the *port*. It has two implementations: `nats` for
production, and `simulation.broker` in memory, for tests and simulations. Where their docstrings say
"See the port", the method is documented in `port`.

    port             the interface and its errors
    nats/            the implementation on NATS JetStream
    verifier         verifies a journal's hash chain while the journal is read
    high_water_mark  records a journal's newest durable frame outside the broker
    committed_end    finds out where a journal ends, for linearizable reads
    stored_ends      finds out how far the backup has the journals, if the wallet waits for it
    archived         reads a truncated journal: first from the backup, and then from NATS
    slot_map         stores the wallet's list of partitions and its cluster version
    authentication   records that the wallet has authentication
    restore_record   records that the wallet was restored, and whether that is finished

Invariants:

- Every program that reads a journal uses `verifier.ChainVerifier`, which skips duplicates and the
  frames of stale leaders. It stops if the chain is broken, or doesn't pass through the high-water
  mark, which would mean that the journal has lost or changed events.
- No program skips a gap in a journal. It reads the missing frames from the backup's archive or from
  another server's copy, or else stops with a message that says what to do.
"""
