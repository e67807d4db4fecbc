"""A consumer wallet app. `make app` starts it, and docs/guide/wallet-app.md explains it.

customers   sign-up, passwords and sessions
payments    top-ups, payments to friends, refunds and withdrawals: all that moves money
ledger      makes and records the writes to the wallet
recovery    repeats the writes that a restore of the wallet has lost
history     a customer's statement, with names and notes
tokens      lets a browser watch its own account
server      the HTTP routes
static/     the page
pretend     stands in for a card processor and a bank
__main__    starts the app, on a wallet of its own or on an existing one
"""
