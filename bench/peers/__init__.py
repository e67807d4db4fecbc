"""The baseline, or *peer*: what a team would build without the wallet, under the same load.

The peer is a ledger in PostgreSQL, whose tables and stored functions are in `postgresql.sql`.

    postgresql_web  the web process, which implements the wallet's endpoints
    postgresql      starts the database, with full durability, and the web processes
    tuning          finds the settings with which the peer is fastest on this machine
"""
