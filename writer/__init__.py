"""The writer: the service that decides commands, and records each decision in a journal.

When Ann pays Bob, the writer takes the command from the queue of Ann's partition, checks it against
the accounts in memory, and appends an event to that partition's journal. The writer never responds
to Ann: a reader finds the event in the journal, and sends the result to her proxy.

    core/        the money rules, as one deterministic state machine per partition
    service/     the I/O around the core: queues, journals, snapshots and standbys
    leadership/  elects the writer that leads each partition
    config       the settings
    bootstrap    assembles a writer, and runs it until shutdown
    __main__     `python -m writer`
"""
