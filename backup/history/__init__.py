"""Reads a wallet's history outside its services: from NATS, a backup or a backup file.

Audits and exports need all journals up to a *consistent cut*: a point at which every effect has its
cause, so that Bob's credit never appears without Ann's debit. `History.frames` yields those frames,
whichever source they come from.

    source       `History`, the interface of all three sources
    running      the history of a running wallet
    bound        where that history ends, if the wallet waits for its backup
    stored       the history in a backup
    stored_cuts  the format of a backup's cuts
    activity     tells from those cuts whether a wallet is running
    fence        ends an old wallet's timeline, so that it acknowledges nothing more
    file         the format of a backup file, and the history in one
    file_export  writes a backup file
    outboxes     a cheap check that no journal of a cut has lost its end
    snapshots    builds the snapshots of writers and readers from a backup

Invariants:

- After a split, several partitions share the same past. `History.frames` yields that past only
  once.
"""
