"""The event feed: business events from the journals, as JSON Lines."""
