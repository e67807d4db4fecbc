"""The broker port over NATS JetStream."""
