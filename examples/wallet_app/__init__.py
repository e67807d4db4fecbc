"""A consumer wallet app. `make app` starts it, and docs/guide/wallet-app.md explains it.

The app shows how to build on the wallet. The wallet keeps the money, while the app keeps its
customers and its record of their payments in SQLite.

    server     the HTTP routes
    customers  sign-up, passwords and sessions
    payments   all that moves money: top-ups, payments to friends, refunds and withdrawals
    ledger     makes the writes to the wallet, and records each of them
    recovery   repeats the writes that a restore of the wallet has lost
    history    a customer's statement, with names and notes
    tokens     lets a customer's browser watch her own account
    pretend    stands in for a card processor and a bank
    errors     the app's own errors
    static/    the web page
    __main__   starts the app, on a wallet of its own or on an existing one
"""
