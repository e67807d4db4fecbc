"""The broker's interface (`infra.broker.port`), implemented in memory for tests and simulations.

It uses no real network or clock, and passes the same conformance tests as the implementation on
NATS. It imports none of the services, so any test can use it cheaply.

    broker     the server and its connections
    messages   publish-subscribe and request-reply
    jetstream  streams that behave like JetStream's
    consumer   the consumer of a stream
    link       the simulated TCP connection of one client
    watched    the server of a simulation run, which also injects the faults of NATS
"""
