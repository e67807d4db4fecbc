"""The embedded wallet: `ewallet up`, which runs a whole wallet on one machine.

NATS and the services run as child processes, and a supervisor restarts any that crash.

    up              checks the settings and the data folder, and starts the wallet
    plan            the options, and what is fixed before the first child starts
    programs        the child processes
    announcement    what is printed once the wallet is ready
    supervisor      starts the children in order, keeps them running, and stops them in order
    location_check  finds out whether a named location backs this data folder up
    start_check     makes payments, and an upgrade's finalization, wait for that check
    promise         withdraws a location's promise before the wallet stops waiting for it
    production      rejects a nats-server that a wallet in production must not run
    creation        creates a test wallet, whose clock can be moved
"""
