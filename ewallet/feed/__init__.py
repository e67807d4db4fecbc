"""The event feed: business events from the journals, as JSON Lines and as SQL tables."""
