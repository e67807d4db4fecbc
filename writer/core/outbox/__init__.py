"""The default engine for cross-partition transfers: a saga with a transactional outbox.

Suppose that Ann pays Bob, who is in another partition:

1. Ann's partition debits her. The same event puts the transfer into the outbox for Bob's partition,
   at the next position, or *offset*.
2. Bob's partition credits him or rejects the credit, and acknowledges the offset.
3. Ann's partition *settles* the transfer, which takes it out of the outbox. If the credit was
   rejected, the money returns to Ann.

Each side has a module:

    outbox  the payer's side: steps 1 and 3
    inbox   the payee's side: step 2

Invariants:

- An outbox's offsets have no gaps, so the inbox can recognise a lost or duplicated credit.
- Each offset is credited or rejected exactly once, in order, and only after its debit is durable.
- An offset is settled only after it was credited or rejected.
"""
