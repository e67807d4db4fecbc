"""The writer's I/O shell: one loop per partition, between its queue and its journal.

A writer begins as a partition's *standby*, and replays the journal into `writer.core`. Once
elected, it is the *leader*: it takes commands from the queue, has the core decide them, and appends
the events to the journal. If it loses the leadership, it stands by again.

    partition_writer  alternates between standing by and leading
    standby           keeps the state caught up with the journal
    leader            decides commands, and appends their events
    queue             decodes and validates the frames in the queue
    group_commit      lets the partitions of one process append together
    steps             sends messages to other partitions
    read_lease        lets a leader tell readers where a replicated journal ends
    snapshots         saves the state and the idempotency keys on the local disk
    archiver          truncates a journal in NATS once the backup has its oldest part
    backup_watch      watches the backup for stalls, holes, and a wallet that replaced this one
    clock             the clock that dates events
    movable_clock     the clock of a test wallet
    disposal          frees a discarded state without a long pause
    shared            the dependencies of all these modules

Invariants:

- A step, a credit or an acknowledgement is sent to another partition only after the event that
  caused it is durable. Otherwise a crash could lose Ann's debit after Bob was credited.
- A journal is truncated in NATS only after its messages were read back from the backup, and
  compared with those in NATS.
"""
