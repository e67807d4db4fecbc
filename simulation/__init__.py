"""Deterministic simulation testing of the whole wallet, in the style of FoundationDB.

The real writers, readers, proxies (without HTTP), backup service and copiers run on an event loop
in virtual time, against an in-memory JetStream whose network drops, duplicates, delays and reorders
messages. Processes are crashed, stopped, paused, isolated and replaced, the broker crashes, and
clocks are skewed and jump. About two runs in three split the wallet, and one in four does so twice.
Exceptions are raised at random statements of the server, and random file operations fail, also
while a process shuts down. Afterwards every process must work again without an operator.
A queue's only server is isolated or paused, and returns with its old copy and delayed commands.
In half of the runs, one writer, one reader and one proxy stay out after the other faults, and the
wallet must make progress without them. In some runs, a hostile caller then tries to keep
transactions unfinished, and each must end within its bound.
Nearly half of the runs end in a disaster, and restore the backup as it was at a random moment.
All randomness derives from one seed, and the same seed produces byte-identical journals.

    loop            virtual time; a hang is an error
    broker/         the in-memory broker; the tests use it too, so this module imports nothing
    network_model   message delay and loss
    fault_schedule  injected faults
    errors/         exceptions and failed file operations inside the processes
    queue_outage    the one fault that outlasts `final_at`
    splits          which partitions a wallet has in turn, and the operator who splits it
    threads         background file work, with crash points
    world           the broker, the processes and their supervisor
    processes       writers, readers and proxies
    backup/         the backup service, its copiers and location, their checks, and the disaster
    clients/        send transfers, batches, transactions and holds; follow balances and the feed
    audit/          a naive model that checks every event, and keeps its own books
    checks/         compare responses, queries, searches, live changes and processes with the books
                    `liveness` expects progress while processes stay out
                    `progress` expects every process to work once the faults are over
    cases           hard cases that must be covered
    run             runs one seed
    trace           the log that a failed run prints
    report          summarises many seeds
    __main__        runs many seeds

The auditor sees every message as soon as it is durable, before any process does. It knows the
contracts and the specification of the commit protocols, but none of the writer's code. A
failed check ends the run and prints the seed with the end of its trace.

Some runs use one writer process for all partitions, as a small deployment does. Others use several,
so that cross-partition steps are dropped and delayed too.
"""
