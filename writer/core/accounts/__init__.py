"""The account layer: what every engine needs to know about accounts, stated once.

Invariants:

- Only a forced debit takes an account below its overdraft limit, or further below it.
- No credit exceeds an account's maximum balance, except the return of a failed payment, a forced
  refund, or refunds up to the account's net debit in their original. A debit keeps its room until
  it is settled.
- No debit exceeds a spending limit, except a forced one or a refund's exempt part.
- No transfer is rejected for funds or allowance because of another that fails (`shortfalls`), or
  because of an overdue hold (`open_holds`).
"""
