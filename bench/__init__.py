"""Benchmarks of the wallet, and of the systems with which it is compared, on one machine.

bench/README.md explains how to run them, and docs/benchmarks.md has the results. All benchmarks are
built from these parts:

    settings       the settings, from `BENCH_*` variables
    harness/       starts, measures and stops the systems under test
    loads/         generates the requests
    peers/         the PostgreSQL ledger with which the wallet is compared
    comparison     measures several systems in turn, under the same load
    reports/       turns measurements into tables

Each of the other modules is a program, such as `python -m bench.latency`. It measures:

    __main__       the wallet against PostgreSQL
    million/       a whole wallet under Arrow batches
    group/         one group of a large wallet, under its share of the load
    latency        the highest rate that keeps the p99 under 100 ms
    cost           the CPU instructions of a request
    breadth/       every feature, through each interface
    large_batches  Arrow requests of each size
    contention     what short funds and hot accounts cost a batch
    live           what subscribers of live balances cost a batch
    backup_wait    what it costs to wait for the backup
    sharding       what partitions cost
    cluster        what three replicas cost
    scale          whether more machines carry more transfers
    history        what it costs to keep and reread the past
    recovery       a restore, a start on an empty disk, a split and an audit
    memory         each process's peak memory while a client is hostile

One program measures nothing:

    document       writes the latest results into the documents
"""
