"""Takes a sick NATS server out of its cluster, and brings it back (ADR 51)."""
