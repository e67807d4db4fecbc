"""Measures a whole wallet under Arrow batches, as `make million` does.

Each run starts a new wallet with `ewallet up`. All requests are built before the clock starts, so
that the load generator takes little CPU time from the wallet.

    __main__   the command line
    plan       the three loads, and the settings of a run
    run        one run on a new wallet, with its checks
    resources  checks beforehand that enough memory and disk are free
    requests   builds the requests
    sender     sends the requests, and checks their outcomes
    meter      measures the CPU time, disk writes and memory of the wallet's processes
    progress   shows how far a step has come
"""
