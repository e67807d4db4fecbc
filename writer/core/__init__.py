"""The writer's pure core: commands come in, and frames of events go out.

The core does no I/O and reads no clock, so a journal always replays to the same state. A command
passes through two functions. `decide` checks the rules and returns an event, which may be a
rejection. `evolve` applies that event to the state, and never rejects. A replay only applies
events, and decides nothing again.

These modules decide a transfer within one partition:

    machine            turns queued frames of commands into frames of events, and replays them
    partition          `decide` and `evolve` for one partition
    transfers          decides a single transfer, or passes it to an engine
    accounts/          whether an account may pay or receive, and whether a key is used

Three *engines* run the other payments. They don't import each other:

    outbox/            transfers to other partitions, by default
    transactions/      atomic transactions, holds, refunds and draws
    coordination/      transfers that use orchestration, TCC or 2PC

These modules decide everything else:

    batches            batches of transfers, a column at a time
    credit_ranges      the credits that another partition's batch sends to this partition
    account_lifecycle  the opening of accounts, and changes to their settings
    assets             the definition of custom assets

The rest support them:

    rules              the input and output types of the rules
    draft              a frame of events under construction
    waits              messages that can't be decided yet, as when an account is locked
    resends            overdue requests to other partitions
    fencing            drops late copies of a command that was already rejected
    occupancy          each caller's quota in a bounded table
    snapshot           encodes and decodes the state
    view               a read-only view of a snapshot, for tools such as the audit

Invariants:

- A small request can't cause a large write. What a request adds to the journals, and to the state
  of writers and readers, is at most a small multiple of its decoded size. For that reason,
  duplicates and deferred transfers store no memos, and a frame stores at most one deferred
  transfer. (A transfer of a batch is *deferred* if the writer can't decide it yet.)
- If the caller may not debit the payer, the content of the transfer is not stored.
- No caller can fill a table of unfinished work, and so lock the other callers out (`occupancy`).
  The exception is an outbox, which drains in order whatever its callers do.
"""
