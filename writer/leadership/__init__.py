"""Lease-based leader election: which writer leads which partition.

Every writer keeps renewing a *lease*, a message that says that the writer is alive. If a leader
falls silent, its lease expires, and its partitions are assigned to the remaining writers.

Leases only decide who should try to write, and two writers may briefly both believe that they lead.
That does no harm, because the journal fences the stale leader (`contracts.chain`).

    leases      the leases, and the assignment of partitions to live writers; no I/O
    election    renews this writer's lease, and grants and withdraws leadership
    leadership  the right to lead one partition, as the election hands it to the service
    quorum      finds out whether NATS can commit
    skew        keeps a writer from leading if its clock is ahead of NATS's
"""
