"""Access control: authentication, authorisation and per-caller quotas.

Invariants:

- A former owner can only retry and read the transfers made while it owned the account.
"""
