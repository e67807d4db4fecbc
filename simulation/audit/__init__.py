"""The auditor: predicts from the journals alone what every process and client must see.

The auditor keeps its own naive *books* of all accounts, and derives every decision again. If a
writer accepts Ann's payment although the books say that she lacks the funds, the run fails. The
auditor shares no rules with the writer, so a bug in one is unlikely to hide in the other.

    auditor       sees every stored message, and checks each decision
    books         the double-entry model of all accounts and transfers
    records       what the books record
    journals      the auditor's own check of the hash chain

The other modules each audit one subject:

    outboxes      transfers that go through an outbox
    branches      the steps of a transfer in the payer's and the payee's partition
    lifecycles    the auditor's own tables of those steps
    coordinator   the events and requests of the coordinator
    transactions  that a transaction is all or nothing
    faults        the valid reasons for rejecting a transaction
    timeouts      how long a transaction lives
    holds         holds
    refunds       refunds
    draws         what each source of a draw pays
    phantoms      that no debit is rejected because of a failed payment or an overdue hold
    splits        splits
"""
