"""Checks of what clients receive and processes keep, against the auditor's books.

`simulation.audit` checks that the journals are correct. This package checks that the rest of the
wallet agrees with them: for example, that a balance which a reader serves is the one in the books.

    responses     every response to a client's command
    queries       the readers' responses to queries
    searches      the results of searches for payments
    changes       the live changes that a watcher sees
    formats       that the previous release can read all frames until an upgrade is finalized
    history       corrupts storage files during a run, and verifies the intact ones afterwards
    liveness      that the wallet makes progress while some processes stay out
    progress      that every process works once the faults are over
    finish        the final checks, once every command has an outcome
    states        helps to compare a live state machine with a replayed one
    verification  runs the checks of `ewallet verify` at the end
"""
