"""The backup service, `ewallet backup run`, which keeps a backup complete to within seconds.

In each round, the service reads the journals' new frames from NATS, stores any parts that are full,
and then stores a cut. `backup` explains those terms. In a cluster, no payment waits for that.

    bootstrap         the entry points
    context           their settings and dependencies
    cut_writer        stores the cuts
    limits            when it stores what
    waiting/          stores cuts on demand, if payments wait for them
    copier            copies the journals into parts
    pruner            deletes the cuts that newer ones have superseded
    upkeep            in the background, checks for lost parts and builds snapshots
    refill            stores a lost part again, if NATS still has its frames
    finish            finishes a restore, and retires the old wallet
    snapshot_process  builds snapshots in child processes, to use more cores
    stall_timeout     ends copying that makes no progress
    endpoints         `/metrics` and `/health`
    metrics           the service's metrics

In a large wallet, one process can't copy all journals. Each group of partitions then gets a process
of its own, a *copier*, which runs `copier` and `upkeep` for that group:

    copier_messages   the protocol by which the service directs its copiers
    copier_client     the service's side of that protocol
    copier_server     a copier's side
"""
