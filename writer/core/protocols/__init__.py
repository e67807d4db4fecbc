"""The commit protocols of cross-partition transfers: the outbox, legs and the coordinator."""
