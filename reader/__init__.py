"""The reader: the service that consumes the journals, pushes results and serves queries.

When the event of Ann's payment appears in a journal, the reader updates its own balances and
history, and pushes the result to the proxy that holds her request. Later, the reader serves her
balance and her statement. A reader never writes to a journal, and its files can be rebuilt.

    core/      turns events into balances, results and rows of history; no I/O
    queries/   serves queries from those balances and rows
    service/   the I/O around both: consumes journals, pushes results and flushes rows
    bootstrap  assembles a reader, and runs it until shutdown
    __main__   `python -m reader`
"""
