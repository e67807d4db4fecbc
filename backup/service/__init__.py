"""The backup service, `ewallet backup run`, which keeps a backup complete to within seconds.

In each round, the service reads the journals' new frames from NATS, stores any parts that are full,
and then stores a cut. `backup` explains those terms. In a cluster, no payment waits for that.

    bootstrap         the entry points
    context           their settings and dependencies
    cut_writer        stores the cuts
    copier            copies the journals into parts
    pruner            deletes the cuts that newer ones have superseded
    upkeep            in the background, checks for lost parts and builds snapshots
    refill            stores a lost part again, if NATS still has its frames
    finish            finishes a restore, and retires the old wallet
    snapshot_process  builds snapshots in child processes, to use more cores
    stall_timeout     ends copying that makes no progress
    endpoints         `/metrics` and `/health`
    metrics           the service's metrics

Under `ewallet up` with a named backup, every payment waits for its cut:

    on_demand         stores a cut whenever a reader or a command waits for one
    awaited_cuts      what such a cut promises, and when the wallet may show it
    hedged_upload     sends an upload again if it hangs

In a large wallet, one process can't copy all journals. Each group of partitions then gets a process
of its own, a *copier*, which runs `copier` and `upkeep` for that group:

    copier_messages   the protocol by which the service directs its copiers
    copier_client     the service's side of that protocol
    copier_server     a copier's side
"""
