"""The engine for cross-partition transfers that use orchestration, TCC or 2PC.

Such a transfer has two *branches*: the debit in the payer's partition, and the credit in the
payee's. The *coordinator*, a special partition without accounts, asks each branch to take its next
step. The tables in `contracts.protocols` define the steps and their order.

    coordinator  requests the steps, and records each transfer's progress in its own journal
    branches     takes the steps in a partition that has one of the accounts
"""
