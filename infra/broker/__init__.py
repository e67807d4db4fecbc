"""The message broker, for all three services.

`port` defines what the services need. `nats` implements it with NATS JetStream, and `memory` for
tests and simulations. `witness` remembers durable frames outside the broker.
"""
