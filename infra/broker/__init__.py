"""The message broker that all three services use.

`port` defines the interface. `nats` implements it on NATS JetStream, and `simulation.broker` in
memory. `high_water_mark` records each journal's newest durable frame outside the broker.
"""
