"""A deterministic simulation of the whole wallet, and an auditor that predicts what it does.

The real writer, reader and proxy code (all but the HTTP edge) runs on an event loop in virtual
time. JetStream is in memory, and its network loses, doubles, delays and reorders messages.
Processes crash, are paused, cut off and replaced. The broker crashes and clocks jump. Everything is
drawn from one seed, and the same seed gives the same journals, byte for byte.

    loop        virtual time; a hang is an error
    weather     delays and losses of one run
    trouble     faults of one run
    threads     work in threads, in the middle of which processes die
    world       the server, the processes, and their supervision
    processes   writers, readers and proxies
    workload    the commands of all clients
    clients     send commands until they have outcomes
    audit/      a naive model that predicts every event, answer and balance
    cases       hard cases that must be reached
    run         one seed
    story       the log that a failed run prints
    report      summary of many seeds
    __main__    many seeds

The auditor sees every stored message at the moment it is durable, before any process does. It
knows the contracts and the description of the four ways, but nothing of the writer's code. A check
that fails ends the run, and prints the seed with the story around it.

Some runs have one writer process for all partitions, as a small wallet has. Others have several, so
that steps between partitions are lost and delayed too.
"""
