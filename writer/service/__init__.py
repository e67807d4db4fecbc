"""The writer's I/O shell: one loop per partition, between its queue and its journal.

Invariants:

- A step, a credit or an acknowledgement is sent only after the event that caused it is durable.
- A journal is truncated in NATS only after its messages were read back from the backup, and
  compared with NATS.
"""
