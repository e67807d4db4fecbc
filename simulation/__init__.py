"""Deterministic simulation testing of the whole wallet, in the style of FoundationDB.

Some bugs need a rare coincidence, such as a writer that crashes just after Ann's debit is stored,
while the message with Bob's credit is lost. The simulation provokes such coincidences, and can
repeat each one: all randomness derives from one *seed*, and the same seed produces byte-identical
journals. `make sim` runs a range of seeds.

A run uses the real writers, readers, proxies (without HTTP), backup service and copiers. They share
an event loop in virtual time, and an in-memory JetStream. Some runs use one writer process for all
partitions, as a small deployment does. Others use several, so that the messages between partitions
are dropped and delayed too.

An *auditor* sees every message as soon as it is durable, before any process does. It knows the
contracts and the specification of the commit protocols, but none of the writer's code. A failed
check ends the run, and prints the seed with the end of the run's trace.

Runs meet these faults:

- The network drops, duplicates, delays and reorders messages.
- Processes are crashed, stopped, paused, isolated and replaced, and the broker crashes.
- Clocks are skewed, and jump.
- Random statements of the server raise exceptions, and random file operations fail, even while a
  process shuts down. Afterwards, every process must work again without an operator.
- The only server of a queue is isolated or paused, and returns with its old copy of the queue and
  with delayed commands.
- About two runs in three split the wallet, and one in four does so twice.
- In half of the runs, one writer, one reader and one proxy stay out after the other faults have
  ended, and the wallet must make progress without them.
- In some runs, a hostile caller then tries to keep transactions unfinished. Each of them must still
  end within its time limit.
- Nearly half of the runs end in a disaster, and restore the backup as it was at a random moment.
- In one run in eight, the wallet waits for its backup. The setting is switched off and on, and in
  the end one or two restores replace the wallet while it is lost, paused or cut off.

Start with these modules:

    run             runs one seed
    world           the broker, the processes and their supervisor
    processes       the writers, readers and proxies
    clients/        send payments and holds, and follow balances and the event feed
    audit/          the auditor, a naive model that checks every event and keeps its own books
    checks/         compare what clients receive and processes keep with those books
    loop            the event loop in virtual time, in which a hang is an error
    broker/         the in-memory broker

These inject the faults:

    fault_schedule  which faults a run has, and when
    network_model   the delay and loss of messages
    errors/         exceptions and failed file operations inside the processes
    threads         background file work, with points at which the process can crash
    queue_outage    the one fault that outlasts a request's last deadline, `final_at`
    splits          the operator who splits the wallet, and the partitions that result
    backup/         the backup's processes and location, their checks, and the disaster
    waiting/        a wallet that waits for its backup: its promise, its setting, and takeovers

These report on runs:

    trace           the log that a failed run prints
    cases           the hard cases that the runs must reach
    report          summarises many seeds
    __main__        runs many seeds

Ordinary tests use `simulation.broker` too. This file imports nothing, so that they don't load the
rest of the simulation.
"""
