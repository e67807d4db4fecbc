"""The messages between the processes of a wallet, and their encoding.

One transfer takes three messages. The proxy sends a *command* to the writer, the writer records an
*event* in the journal, and a reader pushes a *result* back to the proxy. Messages of one kind
travel together, in a NATS message that is called a *frame*.

    commands        requests to change state
    events          the recorded decisions, of which a journal consists
    results         the outcomes of commands
    frames          encodes and decodes frames
    queries         a proxy's queries to a reader, and their responses
    steps           the messages of commit protocols, between partitions
    batches         thousands of transfers as columns, instead of one command each
    narrow_batches  a more compact encoding of a batch
    changes         the changes that readers push for live balances
    feed            the queries and responses of the event feed
    status          the status report of each process
    strict          the base class of messages that must not have unknown fields

Invariants:

- A number that is stored, such as an event's tag, never changes, and neither does the order of a
  message's fields. Otherwise a new release would misread old journals. The tests replay recorded
  journals of every released format, and docs/reference/compatibility.md lists what else a release
  must keep.
"""
