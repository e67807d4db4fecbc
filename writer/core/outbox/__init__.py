"""The default engine for cross-partition transfers: outboxes and inboxes."""
