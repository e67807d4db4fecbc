"""What the tests and the benchmarks both run. It is in neither the wheel nor the image.

These run real programs:

    wallet         a wallet on this machine, as `ewallet up` runs it
    nats_cluster   nats-servers that can be killed, paused and started
    postgresql     a PostgreSQL server
    mock_bucket    an S3 store in memory, which can be slow, hang or be down
    processes      starts programs, waits until they are ready, and always stops them
    polling        waits for a state of another process
    delay          delays the packets between hosts
    floods         raw HTTP requests and WebSocket frames

These run a wallet inside one process:

    in_memory      a gateway, writers and readers on the in-memory broker
    client_socket  passes HTTP requests to a proxy without a network
    workloads      everyday requests, for counting their costs
"""
