"""Commands that consume the event feed: `ewallet follow` and `ewallet webhooks`."""
